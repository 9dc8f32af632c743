import { MAX_VALUE_BYTES } from "../../agent/cluster/records/core/limits.ts";

/** Maximum size of a Compose file or variable file, bytes. */
export const MAX_FILE_BYTES = 262_144;
/** Maximum number of values in a Compose file, counted after YAML aliases are expanded. */
export const MAX_VALUES = 50_000;
/** Maximum total length of the interpolated texts in all files. */
export const MAX_EXPANDED_LENGTH = 8_388_608;
/** Maximum nesting depth of mappings and lists. */
export const MAX_DEPTH = 64;
/** Maximum number of Compose files of an application, including files referenced by `include` and `extends`. */
export const MAX_FILES = 100;
/** Maximum length of a chain of `extends` references. */
export const MAX_EXTENSIONS = 32;
/**
 * Maximum size of a file or folder archive that is sent with an application, bytes. The agents store it in a record, whose size is
 * limited.
 */
export const MAX_CONTENT_BYTES = MAX_VALUE_BYTES - 4_096;
/** Maximum number of files and subfolders in a folder that is sent with an application. */
export const MAX_CONTENT_FILES = 1_000;
/**
 * Maximum total size of the files sent with an application, in bytes. Leaves room for the service definitions in the same API
 * message, whose size is limited.
 */
export const MAX_CONTENTS_BYTES = 3_145_728;
