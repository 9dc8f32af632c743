/** Versions of the formats that this build writes. docs/development/formats.md says when and how to raise one. */
export const FORMATS = {
  /** All that a node stores: its data and state directories, and the labels of its containers. */
  data: 2,
  /** Snapshots in an offsite target. */
  offsite: 1,
  /** A user's file of contexts. */
  contexts: 1,
  /** Messages between agents. At most 255, because the handshake has one byte for it. */
  protocol: 3,
} as const;

/**
 * Returns why a build that writes version `supported` cannot read something that states `version`, with the way out; undefined if it
 * can. What states no version has the first one.
 */
export function formatRefusal(version: string | number | undefined, supported: number): string | undefined {
  if (version === undefined) return undefined;
  if (!/^[1-9]\d{0,8}$/.test(`${version}`)) {
    return "the version of its format is damaged: it must be a number from 1";
  }
  if (Number(version) <= supported) return undefined;
  return `it has format ${version}, and this build reads only up to ${supported}; use a newer build of hypercore`;
}
