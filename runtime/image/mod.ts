/**
 * Images: pulled according to the OCI distribution spec or loaded from archives, stored in containerd's
 * content store, and unpacked into its snapshots.
 *
 * @module
 */
export { type Credentials, type CredentialStore, dockerConfigCredentials } from "./auth.ts";
export type { MakeRoom } from "./disk_space.ts";
export type { LocalBlobs, OpenBlob } from "./local_blobs.ts";
export { type ImageConfig, isDigest } from "./manifest.ts";
export type * from "./members.ts";
export { isInRepository, parseReference, parseRegistry, type Reference, repositoryOf } from "./reference.ts";
export {
  type EnsureOptions,
  ImageStore,
  type ImageStoreOptions,
  type PullOptions,
  type UnpackedImage,
} from "./store.ts";
export { StallGuard } from "./stall_guard.ts";
export type * from "./types.ts";
export type { RemoveUnusedOptions } from "./unused_images.ts";
