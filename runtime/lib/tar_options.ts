/** Options of GNU tar that preserve all metadata of a volume's files, in an archive on standard input or output. */
export const TAR_METADATA_OPTIONS = [
  "--numeric-owner",
  "--xattrs",
  "--xattrs-include=*",
  "--acls",
  "--sparse",
  "--file=-",
];
