import { dirname } from "node:path";
import type { ClusterKeys } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { makeDirectory } from "../../../runtime/lib/files.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";

/** Name of the file with the cluster's secrets, in the data directory. */
export const SECRETS_FILE = "cluster.keyring";
/**
 * Length of a new secret, in bytes. While a cluster switches to enrolment, the previous secret is the gossip
 * key, which can be shorter.
 */
const SECRET_BYTES = 32;
/**
 * Maximum number of shared cluster secrets that a node keeps: the current one and, during a rotation, the
 * previous one.
 */
export const MAX_SECRETS = 2;

/** Content of the secrets file. The current secret is the first one. */
type Ring = Pick<ClusterKeys, "version" | "secrets">;
type StoredRing = { version: number; secrets: string[] };

/**
 * Secrets shared by all enrolled nodes, the current one first. The keys for calls between nodes, forwarded requests and encrypted
 * records are derived from them.
 */
export class ClusterSecrets {
  readonly #file: JsonFile<Ring, StoredRing>;
  #ring: Ring;

  private constructor(file: JsonFile<Ring, StoredRing>, ring: Ring) {
    this.#file = file;
    this.#ring = ring;
  }

  /**
   * Loads the secrets from the data directory. The list is empty if this node is not enrolled. Throws an
   * Error with the file's path if the file is damaged or accessible to other users.
   */
  static async open(dataDir: string): Promise<ClusterSecrets> {
    const file = new JsonFile(`${dataDir}/${SECRETS_FILE}`, {
      title: "the cluster's secrets",
      onDamage: "throw",
      isPrivate: true,
      decode,
    });
    return new ClusterSecrets(file, await file.read() ?? { version: 0n, secrets: [] });
  }

  /** Whether this node has the cluster's secret keys, which means that it was admitted as a member. */
  get exist(): boolean {
    return this.#ring.secrets.length > 0;
  }

  get version(): bigint {
    return this.#ring.version;
  }

  /** All valid secrets, the current one first. */
  get all(): readonly Uint8Array[] {
    return this.#ring.secrets;
  }

  /** Replaces the cluster's shared secrets. The new secrets are written to disk before they take effect. */
  async replace({ version, secrets }: Ring): Promise<void> {
    const ring = { version, secrets: secrets.slice(0, MAX_SECRETS) };
    await makeDirectory(dirname(this.#file.path));
    await this.#file.write({
      version: Number(version),
      secrets: ring.secrets.map((secret) => secret.toBase64()),
    });
    this.#ring = ring;
  }
}

export function newSecret(): Uint8Array {
  return crypto.getRandomValues(new Uint8Array(SECRET_BYTES));
}

function decode({ version, secrets }: StoredRing): Ring {
  if (!Number.isSafeInteger(version) || !Array.isArray(secrets) || secrets.length === 0) {
    throw new Error("it does not contain a version and secrets");
  }
  const parsed = secrets.map((secret) => Uint8Array.fromBase64(String(secret)));
  if (parsed.some(({ length }) => length < 16 || length > SECRET_BYTES)) {
    throw new Error("a secret has a wrong length");
  }
  return { version: BigInt(version), secrets: parsed };
}
