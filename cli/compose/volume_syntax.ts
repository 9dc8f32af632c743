import { posix } from "node:path";
import { entryOf, invalid, textOf, type Value } from "./value.ts";

/** Parts of a volume in the short form `[SOURCE:]TARGET[:OPTION,…]`. */
export interface VolumeText {
  source?: string;
  target: string;
  options: readonly string[];
}

/** Splits the short form of a volume into source, target and options. */
export function splitVolume(value: Value): VolumeText {
  const text = textOf(value);
  const parts = text.split(":");
  // In `SOURCE:/path:/other`, drop the third part. Compose treats it as an unknown option, and ignores it.
  if (parts.length === 3 && parts.slice(1).every((part) => part.startsWith("/"))) parts.pop();
  // The last part holds the options, unless it begins with a slash. In that case it is the target path.
  const options = parts.length > 1 && !parts.at(-1)!.startsWith("/") ? parts.pop()!.split(",") : [];
  const [target, source] = [parts.pop()!, parts.join(":")];
  if (!target.startsWith("/") || parts.length > 1) {
    throw invalid(value, `"${text}" is not SOURCE:/path, SOURCE:/path:ro or /path`);
  }
  return { ...(parts.length === 1 && { source }), target, options };
}

/** Returns the path in the container at which a volume is mounted. */
export function targetOf(value: Value): string {
  if (value.kind === "scalar") return posix.normalize(splitVolume(value).target).replace(/(.)\/+$/, "$1");
  const target = entryOf(value, "target");
  if (target === undefined) throw invalid(value, "target is missing");
  return posix.normalize(textOf(target)).replace(/(.)\/+$/, "$1");
}
