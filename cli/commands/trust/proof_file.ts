import { Buffer } from "node:buffer";
import { createPublicKey } from "node:crypto";
import type { VerifyProofResponse } from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import {
  fromBase64,
  isSameBytes,
  PUBLIC_KEY_BYTES,
  verifyClaim,
} from "../../../agent/trust/beacon/identity.ts";
import { MAX_EXPORT_BYTES, parseExport } from "../../../agent/trust/proof/export.ts";
import { verdictMessage } from "../../../agent/trust/proof/proof_service.ts";
import { type ProofVerdict, verifyLines } from "../../../agent/trust/proof/verifier.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";

/** Printed result of a proof verification. */
export type ShownVerdict = Omit<VerifyProofResponse, "$typeName" | "$unknown" | "summary"> & {
  summary?: Omit<NonNullable<VerifyProofResponse["summary"]>, "$typeName" | "$unknown">;
  /**
   * Warning that the node is not authenticated: neither a public key nor a node id was given, so the proofs could be from another
   * node.
   */
  note?: string;
};

/** Verifies a file with exported proofs, without an agent. */
export async function verifyFile(
  file: string,
  options: { publicKey?: string; nodeId?: string; hash?: string },
  io: Io,
): Promise<ShownVerdict> {
  const key = options.publicKey === undefined ? undefined : readKey(options.publicKey, io);
  const read = parseExport(await readFile(file));
  const subject = {
    workloadId: "workload" in read ? read.workload : "",
    nodeId: "claim" in read ? read.claim.nodeId : "",
    verifiedBy: "",
  };
  const verdict = judge();
  const message = verdictMessage(verdict, subject) as unknown as ShownVerdict;
  const isAnchored = key !== undefined || options.nodeId !== undefined;
  return {
    ...message,
    reason: message.reason ?? "",
    badSeq: message.badSeq ?? 0n,
    ...(!isAnchored && {
      note:
        `the signer ${subject.nodeId} was not compared with a node you trust; get that node's id with "hypercore node identity show", and pass it as --node-id`,
    }),
  };

  function judge(): ProofVerdict {
    if ("reason" in read) return { result: "INVALID", reason: read.reason };
    const { claim, workload, lines } = read;
    if (options.nodeId !== undefined && claim.nodeId !== options.nodeId) {
      return { result: "INVALID", reason: `it comes from node ${claim.nodeId}` };
    }
    const identity = verifyClaim(claim);
    if (key !== undefined && !("keys" in identity && identity.keys.some((each) => isSameBytes(each, key)))) {
      return { result: "INVALID", reason: "its node never had the given key" };
    }
    return verifyLines(lines, { claim, workload, wantedHash: options.hash });
  }
}

/** Parses a public key that the user gave in base64 or as the path of a PEM file. */
function readKey(text: string, io: Io): Uint8Array {
  const bare = fromBase64(text, PUBLIC_KEY_BYTES);
  if (bare !== undefined) return bare;
  try {
    const key = createPublicKey(io.readTextFile(text));
    if (key.asymmetricKeyType !== "ed25519") throw new Error("its key is not Ed25519");
    return new Uint8Array(
      Buffer.from(key.export({ format: "der", type: "spki" })).subarray(-PUBLIC_KEY_BYTES),
    );
  } catch (error) {
    const reason = (error as Error).message;
    throw new UsageError(
      `--public-key: "${printable(text)}" is neither a key in base64 nor a PEM file: ${reason}`,
      {
        cause: error,
      },
    );
  }
}

async function readFile(path: string): Promise<Uint8Array> {
  try {
    using file = await Deno.open(path);
    const { isDirectory, size } = await file.stat();
    if (isDirectory) throw new Error("it is a directory");
    if (size > MAX_EXPORT_BYTES) throw new Error(`it is larger than ${MAX_EXPORT_BYTES} bytes`);
    return new Uint8Array(await new Response(file.readable).arrayBuffer());
  } catch (error) {
    throw new CommandError(`Cannot read "${path}": ${(error as Error).message}`, exitCode.failed, {
      cause: error,
    });
  }
}
