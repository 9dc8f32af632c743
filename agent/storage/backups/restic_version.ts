import { type RunCommand, runCommand } from "../../../runtime/lib/command.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";

/** The oldest usable release is 0.14. Earlier ones cannot read the compressed repositories that later ones write. */
const OLDEST_MINOR = 14;
/** Minor version of the first restic release with `restore --sparse`. */
const SPARSE_MINOR = 15;
/** Timeout of `restic version`, in milliseconds. */
const VERSION_TIMEOUT_MS = 60_000;

/** Advice for error messages about a restic version that is too old. */
export const UPGRADE_RESTIC =
  `put restic 0.${OLDEST_MINOR} or later into /usr/local/bin, or upgrade the machine`;

/** Thrown if the installed restic is too old. Its code is `precondition`. */
export class OldResticError extends RuntimeError {
  constructor(readonly version: string) {
    const reason = `restic ${version} on this node is too old; ${UPGRADE_RESTIC}`;
    super("precondition", reason, { action: "back up volumes" });
  }
}

/** The features that differ between the supported releases of restic. */
export interface ResticFeatures {
  /** Whether `restore` accepts `--sparse`. */
  hasSparseOption: boolean;
}

/**
 * Returns the features of this node's restic. Throws `precondition` if restic is not installed, and
 * {@linkcode OldResticError} if it is too old.
 */
export async function requireRestic(run: RunCommand = runCommand): Promise<ResticFeatures> {
  const { stdout } = await run({ program: "restic", args: ["version"], timeoutMs: VERSION_TIMEOUT_MS })
    .catch((cause) => {
      if (!(cause instanceof RuntimeError && cause.code === "precondition")) throw cause;
      throw cannot("back up volumes", "precondition", "restic is not installed on this node", { cause });
    });
  const [, version, minor] = /^restic (0\.(\d+)\.\d+)/.exec(stdout) ?? [];
  if (Number(minor) < OLDEST_MINOR) throw new OldResticError(version);
  return { hasSparseOption: minor === undefined || Number(minor) >= SPARSE_MINOR };
}
