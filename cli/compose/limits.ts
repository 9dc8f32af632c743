/** Maximum size of a Compose file or variable file, in bytes. Larger files are rejected. */
export const MAX_FILE_BYTES = 262_144;
/** Maximum number of values in a Compose file, counted after YAML aliases are expanded. Beyond the limit, the file is refused. */
export const MAX_VALUES = 50_000;
/** Maximum total length of the interpolated texts in all files. Beyond the limit, the files are refused. */
export const MAX_EXPANDED_LENGTH = 8_388_608;
/** Maximum nesting depth of mappings and lists. Beyond the limit, the file is refused. */
export const MAX_DEPTH = 64;
/**
 * Maximum number of Compose files of an application, including files referenced by `include` and `extends`. Beyond the limit,
 * the files are refused.
 */
export const MAX_FILES = 100;
/** Maximum length of a chain of `extends` references. Beyond the limit, the file is refused. */
export const MAX_EXTENSIONS = 32;
/**
 * Maximum total size of the files sent with an application, in bytes. Leaves room for the service definitions in the same API
 * message, whose size is limited. Beyond the limit, read-only paths are sent as images, and other files are refused.
 */
export const MAX_CONTENTS_BYTES = 3_145_728;
