/**
 * Access to the files of containers. The files of a stopped container can only be read. Paths are absolute
 * paths in the container. A container cannot cause path traversal to files of the host, not even by changing
 * symbolic links concurrently.
 */
export interface FileAccess {
  /**
   * Returns whether the destination of a copy is a directory or a file, following symbolic links. Returns
   * undefined if the path does not exist. Throws `precondition` for a special file such as a device.
   */
  typeOf(id: string, path: string): Promise<"directory" | "file" | undefined>;
  /**
   * Yields a tar archive of a file or directory. The entry names begin with the last component of the path,
   * or with "." if the path is "/" or ends with "/.". Symbolic links are archived as links, unless the path
   * ends with "/".
   */
  read(id: string, path: string, options?: { signal?: AbortSignal }): AsyncIterable<Uint8Array<ArrayBuffer>>;
  /**
   * Extracts a tar archive into an existing directory. Never replaces a mount point. After a failure, some of
   * the files may exist.
   */
  write(
    id: string,
    path: string,
    options: { archive: AsyncIterable<Uint8Array>; signal?: AbortSignal },
  ): Promise<void>;
  /**
   * Yields the content of a regular file in one or more parts, following symbolic links. Throws `invalid` for
   * a path with `..`, and `not-found`. Throws `precondition` if the file is not regular, is shorter than its
   * reported size, or exceeds {@linkcode MAX_FILE_BYTES}.
   */
  get(id: string, path: string, options?: { signal?: AbortSignal }): AsyncIterable<FilePart>;
  /**
   * Creates or replaces a regular file in an existing directory, atomically and durably. A new file belongs
   * to the container's user and has the mode 644. A replaced file keeps its owner and permissions.
   *
   * Throws `invalid` for a path with `..`, `not-found`, `exhausted` if the file does not fit on the disk or
   * into memory, and `precondition` for a symbolic link, a mount point, a file that is not regular, or a
   * read-only file system.
   */
  put(id: string, path: string, upload: FileUpload): Promise<void>;
}

/**
 * Maximum size of a file that is downloaded or uploaded individually, in bytes. For a larger file, `/files`
 * responds with 413 or 409.
 */
export const MAX_FILE_BYTES = 1 << 30;

/** A part of a file's content. */
export interface FilePart {
  /** Size of the whole file. */
  sizeBytes: number;
  data: Uint8Array<ArrayBuffer>;
}

/** The new content of a file. The upload is discarded if `data` fails or ends before `sizeBytes`. */
export interface FileUpload {
  sizeBytes: number;
  data: AsyncIterable<Uint8Array>;
  signal?: AbortSignal;
}
