import { type ForeignFile, openRoot, PathError } from "../trees/foreign_trees.ts";

/** Extended attributes that mark a directory as opaque in overlayfs: it hides directories of the same name in lower layers. */
const OPAQUE_ATTRIBUTES = ["trusted.overlay.opaque", "user.overlay.opaque"];

/** Finds files in the layers of a container. No path can escape from its layer. */
export class LayerFiles {
  /**
   * Finds a file by its path relative to the layer. Only the last component may be a symbolic link, which is not followed. Returns
   * undefined if the file does not exist. Throws {@linkcode PathError} if another component is a symbolic link.
   */
  find(layer: string, path: string): ForeignFile | undefined {
    try {
      using root = openRoot(layer);
      return root.openUnresolved(path);
    } catch (error) {
      if (!(error instanceof PathError && error.code === "not-found")) throw error;
    }
  }

  /** Reports whether a directory is opaque: it hides directories of the same name in lower layers. */
  isOpaque(directory: ForeignFile): boolean {
    return OPAQUE_ATTRIBUTES.some((attribute) => directory.hasAttribute(attribute, "y"));
  }
}
