import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ClusterKeysSchema } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClusterKeyring } from "./cluster_keyring.ts";
import { newSecret } from "./cluster_secrets.ts";

/** Cluster keys to install in one step of a rotation. */
type Keys = MessageInitShape<typeof ClusterKeysSchema>;

export interface KeyRotationOptions {
  keyring: ClusterKeyring;
  /** Ids of the other members that can be reached. */
  members: readonly string[];
  /** Installs keys on another member. */
  install: (nodeId: string, keys: Keys) => Promise<void>;
  /** New gossip key. If absent, the current gossip keys are kept. */
  gossipKey?: Uint8Array;
  log: Log;
}

/**
 * Rotates the cluster's secret, and the gossip key if a new one is given. Returns the ids of the members that did not receive all
 * keys; they request the keys later.
 *
 * During the rotation, members accept both the old and the new secret, so that calls between them do not fail. The keys are sent by
 * direct calls instead of gossip, so that only members receive them.
 */
export async function rotateKeys(options: KeyRotationOptions): Promise<string[]> {
  const { keyring, members, install, gossipKey, log } = options;
  const { version, secrets: [old] } = keyring.current;
  const fresh = newSecret();
  const steps: Keys[] = [
    { secrets: [old, fresh] },
    { secrets: [fresh, old] },
    { secrets: [fresh], gossipKeys: gossipKey === undefined ? [] : [gossipKey] },
  ];
  const missing = new Set<string>();
  for (const [i, step] of steps.entries()) {
    const keys = { ...step, version: version + BigInt(i) + 1n };
    await Promise.all([
      keyring.install(keys),
      ...members.map((nodeId) =>
        install(nodeId, keys).catch((error) => {
          missing.add(nodeId);
          log.warn("a member did not get the new keys; it will ask for them", {
            node: nodeId,
            reason: reasonOf(error),
          });
        })
      ),
    ]);
  }
  return [...missing];
}
