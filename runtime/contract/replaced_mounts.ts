/**
 * What happened to a bind mount's source on the host while the container kept using it, such as a deletion or
 * rename. See the protobuf message `ReplacedMount`.
 */
export interface OldSource {
  cause: "deleted" | "renamed" | "hidden" | "unmounted";
  location: string;
}

/**
 * A mount of a running container whose source path now leads to different files; see the protobuf message
 * `ReplacedMount`.
 */
export interface ReplacedMount extends OldSource {
  /** Host path, without symbolic links. */
  source: string;
  /** Path in the container. */
  target: string;
  isReadOnly: boolean;
  hasFiles: boolean;
}
