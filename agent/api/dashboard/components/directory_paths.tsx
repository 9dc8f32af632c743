import { MANAGED_VOLUME, withDirectoryPaths } from "../../../../runtime/lib/wording/directory_names.ts";
import { api } from "../api.ts";
import { useFetched } from "./use_fetched.ts";

/**
 * Hook that returns a function that shows managed directories by their paths in the agent's `texts`. The paths are
 * fetched only if a text names such a directory. Until they arrive, the function keeps the volume names.
 */
export function useDirectoryPaths(texts: readonly string[]): (text: string) => string {
  const names = [...new Set(texts.flatMap((text) => text.match(MANAGED_VOLUME) ?? []))].sort();
  const { value = [] } = useFetched(
    async (signal) => names.length === 0 ? [] : (await api.volumes.list({}, { signal })).volumes,
    names.join(),
  );
  const paths = Object.fromEntries(
    value.flatMap(({ name, folder }) => folder === "" ? [] : [[name, folder]]),
  );
  return (text) => withDirectoryPaths(text, paths);
}

/** One of the agent's texts, with its managed directories shown by their paths. */
export function WithPaths({ text }: { text: string }) {
  return <>{useDirectoryPaths([text])(text)}</>;
}
