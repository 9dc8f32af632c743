/** Options of GNU tar that preserve all metadata of a volume's files, in an archive on standard input or output. */
export const COMPLETE = [
  "--numeric-owner",
  "--xattrs",
  "--xattrs-include=*",
  "--acls",
  "--sparse",
  "--file=-",
];
