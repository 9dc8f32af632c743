/** What the engine and the helper of a sandbox (`runtime/sandbox/`) agree on. Running helpers rely on these values. */

/** Memory to allow for the helper, beside that of the sandbox's own programs, in bytes. */
export const HELPER_MEMORY_BYTES = 32 << 20;

/** Path at which a container has the helper's files. /dev is a tmpfs, so the mount point adds no file to its layer. */
export const HELPER_PATH = "/dev/.helper";

/**
 * Prefix with which the helper gets the container's variables, for its commands. Without the prefix, a variable such as
 * LD_PRELOAD or NODE_OPTIONS would affect the helper itself.
 */
export const INHERITED_PREFIX = "CONTAINER_";
