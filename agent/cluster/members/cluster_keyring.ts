import { createHash } from "node:crypto";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import { type ClusterKeys, ClusterKeysSchema } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { isSame } from "../peer/handshake/transcript.ts";
import type { ClusterSecrets } from "./cluster_secrets.ts";

/** Gossip keys of this node, with the primary key first. */
export interface GossipKeyring {
  keys(): readonly Uint8Array[];
  /** Replaces all gossip keys of this node. They are written to disk before they take effect. */
  replace(keys: readonly Uint8Array[]): void | Promise<void>;
}

/** Version and digest of a member's cluster keys. The pair identifies the keys without revealing them. */
export interface KeysId {
  version: bigint;
  /** First eight bytes of the SHA-256 hash of the cluster's current secret key. */
  digest: bigint;
}

/**
 * Reports whether `keys` supersede `others`: the higher version wins, with the digest as tie-breaker. Both sides of a partition can
 * create different keys with the same version; the tie-breaker makes all nodes choose the same keys.
 */
export function isLater(keys: KeysId, others: KeysId): boolean {
  return keys.version > others.version || (keys.version === others.version && keys.digest > others.digest);
}

function idOf({ version, secrets: [current] }: Pick<ClusterKeys, "version" | "secrets">): KeysId {
  if (current === undefined) return { version, digest: 0n };
  return { version, digest: createHash("sha256").update(current).digest().readBigUInt64LE() };
}

export interface ClusterKeyringOptions {
  secrets: ClusterSecrets;
  gossip: GossipKeyring;
  /**
   * Called after each change of the cluster's secrets, to re-encrypt the encrypted records with the current
   * secret. The next change waits for the returned promise.
   */
  changed: () => Promise<void>;
}

/** Cluster keys of this node: the cluster's secrets and the gossip keys. */
export class ClusterKeyring {
  readonly #options: ClusterKeyringOptions;
  readonly #installing = new Mutex();

  constructor(options: ClusterKeyringOptions) {
    this.#options = options;
  }

  /**
   * The current cluster keys. Until this node is enrolled, the primary gossip key serves as the secret for
   * encrypting records.
   */
  get current(): ClusterKeys {
    const { secrets, gossip } = this.#options;
    const gossipKeys = [...gossip.keys()];
    return create(ClusterKeysSchema, {
      version: secrets.version,
      secrets: secrets.exist ? [...secrets.all] : gossipKeys.slice(0, 1),
      gossipKeys,
    });
  }

  get id(): KeysId {
    const { version, all } = this.#options.secrets;
    return idOf({ version, secrets: [...all] });
  }

  /** Reports whether the cluster keys that this node has are newer than `keys`. */
  supersedes(keys: Pick<ClusterKeys, "version" | "secrets">): boolean {
    return isLater(this.id, idOf(keys));
  }

  /**
   * Installs `keys` if they supersede the current keys. Returns whether they were installed. If `keys` contains no `gossipKeys`,
   * the gossip keys remain unchanged.
   */
  install(keys: MessageInitShape<typeof ClusterKeysSchema>): Promise<boolean> {
    const { version, secrets, gossipKeys } = create(ClusterKeysSchema, keys);
    return this.#installing.runExclusive(async () => {
      const { secrets: own, gossip, changed } = this.#options;
      if (secrets.length === 0 || !isLater(idOf({ version, secrets }), this.id)) return false;
      const dropped = this.current.secrets.find((each) => !secrets.some((secret) => isSame(secret, each)));
      if (dropped !== undefined) {
        // Some records may still be encrypted with the secret that is being dropped, if this node missed a
        // rotation or was interrupted in one. So first keep both secrets, and re-encrypt the records with the
        // new one. Do not advance to the new version number yet, so that this step is repeated after an
        // interruption.
        await own.replace({ version: version - 1n, secrets: [secrets[0], dropped] });
        await changed();
      }
      // Replace the gossip keys before storing the secrets with their new version number. Once that number is
      // stored, this node considers itself up to date, so it would not repeat an interrupted change.
      if (gossipKeys.length > 0) await gossip.replace(gossipKeys);
      await own.replace({ version, secrets });
      await changed();
      return true;
    });
  }
}
