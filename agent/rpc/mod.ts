/**
 * Shared building blocks for serving API calls: the `Feature` interface, access rules, scopes, the calling
 * client, errors and metrics. A feature's mod.ts returns a {@linkcode Feature}, the feature's subsystem adds
 * it to the node, and agent/api/mod.ts serves its calls. Nothing here depends on a particular feature.
 */

import type { ClientApi, PeerApi } from "./access.ts";

/** What a feature contributes to a node. Features are disposed in the reverse order of their opening. */
export interface Feature extends Partial<AsyncDisposable> {
  readonly clientApis?: readonly ClientApi[];
  readonly peerApis?: readonly PeerApi[];
  readonly recordKinds?: RecordKinds;
  /**
   * Starts the feature's background work. Called once the node has the other nodes' states and records, and
   * before it serves clients.
   */
  start?(): void | Promise<void>;
  /** Returns the feature's metrics that are not in the node's registry, in Prometheus text format. */
  metricsText?(): Promise<string>;
}

/**
 * Functions that describe a feature's cluster records to an operator who reviews what a revoked node wrote or
 * could read. They are keyed by the first segment of the record key, or by the whole key. `name` is the rest
 * of the key. A function may throw if the value is damaged.
 */
export type RecordKinds = Readonly<
  Record<string, (record: { key: string; name: string; value: Uint8Array }) => Partial<RecordSubject>>
>;

/** A cluster record as it is shown to an operator after a node was revoked. */
export interface RecordSubject {
  /**
   * The record's key, or for an image the image's name. All records of an application have the subject
   * `app/NAME`.
   */
  subject: string;
  /** The name that users know the record by, if `subject` has only an id. Any role may see it. */
  name?: string;
  /** Describes, for the operator, what effect this record has on the cluster. Never contains a secret. */
  detail: string;
  /**
   * How to replace the secret in the record. Absent if the record has no secret, or if the secret is useless
   * outside the cluster.
   */
  remedy?: string;
  /**
   * Why the record must be replaced instead of discarded, and how to replace it. Absent if it can be
   * discarded.
   */
  discardRefusal?: string;
}
