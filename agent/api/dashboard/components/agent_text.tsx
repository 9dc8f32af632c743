// Shows the agent's texts with volumes under the names by which the user knows them. See volume_title.ts.

import { type ComponentChildren, createContext } from "preact";
import { useContext, useEffect, useMemo, useReducer, useRef } from "preact/hooks";
import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { api } from "../api.ts";
import { possibleVolumesIn, withVolumeTitles } from "../volume_title.ts";
import { useFetched } from "./use_fetched.ts";

const Known = createContext({ volumes: new Map<string, Volume>(), refresh() {} });

/** Fetches the volumes once for all texts in `children`, and only if one of them may name an unknown volume. */
export function KnownVolumes({ children }: { children: ComponentChildren }) {
  const [version, refresh] = useReducer((count: number) => count + 1, 0);
  const { value } = useFetched(
    async (signal) => version === 0 ? undefined : await api.volumes.list({}, { signal }),
    version,
  );
  // Deleted volumes stay, because the notice of their removal names them.
  const volumes = useRef(new Map<string, Volume>()).current;
  const known = useMemo(() => {
    for (const volume of value?.volumes ?? []) volumes.set(volume.name, volume);
    return { volumes, refresh: () => refresh(undefined) };
  }, [value]);
  return <Known.Provider value={known}>{children}</Known.Provider>;
}

/** One of the agent's texts. It has the generated names of volumes only until the volumes are fetched. */
export function AgentText({ text }: { text: string }) {
  const { volumes, refresh } = useContext(Known);
  const names = possibleVolumesIn(text);
  useEffect(() => {
    if (names.some((name) => !volumes.has(name))) refresh();
  }, [names.join()]);
  return <>{withVolumeTitles(text, volumes)}</>;
}
