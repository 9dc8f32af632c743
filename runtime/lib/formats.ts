/** Versions of the formats that this build writes. docs/development/formats.md says when and how to raise one. */
export const FORMATS = {
  /**
   * Format version of everything that a node stores: its data and state directories, and the labels of its
   * containers. An agent writes it once it has started.
   */
  data: 5,
  /** Format of the snapshots in an offsite backup repository. */
  offsite: 3,
  /** Format of the file in which the CLI stores a user's contexts. */
  contexts: 1,
  /** Version of the protocol between agents. At most 255, because the handshake encodes it in one byte. */
  protocol: 4,
} as const;

/** A version number for each versioned format, such as the data directory and the protocol between nodes. */
export type Formats = Record<keyof typeof FORMATS, number>;

/** The oldest version of each data format and protocol that this build can read. */
export const OLDEST_FORMATS: Formats = { data: 3, offsite: 2, contexts: 1, protocol: 4 };

/** The inclusive range of versions of a format that a build can read. */
export interface FormatRange {
  oldest: number;
  newest: number;
}

/**
 * Advice for users whose data has a format that is too old, by kind of format. A shell script embeds one of
 * these texts in single quotes, so the texts must not contain any.
 */
export const OLD_FORMAT_ADVICE = {
  data:
    'with the build that wrote it, migrate each project back to Docker with "hypercore down --to-docker", ' +
    'save other volumes with "hypercore volume export NAME >NAME.tar", remove all workloads, and run "hypercore uninstall"; ' +
    'then move the data directory aside, install the new build, and use "hypercore up --from-docker" and "hypercore volume import"',
  offsite:
    'to get its data, run "hypercore recover" and "hypercore volume export" with the build that wrote it; ' +
    "for new backups, choose an empty target",
  contexts: "move the file aside, and add the contexts again",
} as const;

/**
 * Returns why a build cannot read data that declares `version` of a format, and what to do about it. Returns
 * undefined if the build can read the data, or if no version is declared. The range of readable versions
 * defaults to this build's range.
 */
export function formatRefusal(
  format: keyof typeof OLD_FORMAT_ADVICE,
  version: string | number | undefined,
  { oldest, newest }: FormatRange = { oldest: OLDEST_FORMATS[format], newest: FORMATS[format] },
): string | undefined {
  if (version === undefined) return undefined;
  if (!/^[1-9]\d{0,8}$/.test(`${version}`)) {
    return "the version of its format is damaged: it must be a number from 1";
  }
  if (Number(version) < oldest) {
    const reason = `it has format ${version}, and this build reads none before ${oldest}`;
    return `${reason}, so it is left as it is; ${OLD_FORMAT_ADVICE[format]}`;
  }
  if (Number(version) <= newest) return undefined;
  return `it has format ${version}, and this build reads only up to ${newest}; use a newer build of hypercore`;
}
