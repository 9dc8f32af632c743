import { checkDataFormat } from "../../../agent/node/data_format.ts";
import { type Identity, IdentityService } from "../../../proto/gen/hypercore/v1/identity_pb.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";

export interface IdentityOptions extends ClientOptions {
  json?: true;
  /** Whether to use the identity file directly instead of calling the agent. */
  offline?: true;
  identityKey?: string;
}

type Shown = Pick<Identity, "nodeName" | "nodeId" | "publicKey" | "rotations">;

/** Runs `hypercore node identity show`. Prints the node's id and public key. */
export async function identityShow(options: IdentityOptions & { pem?: true }, io: Io): Promise<number> {
  const identity = options.offline ? await readFile(options) : await ask(options, io, "show");
  if (!options.pem) return await print(identity, options, io);
  const { publicKeyPem } = await import("../../../agent/trust/beacon/identity.ts");
  await io.out(publicKeyPem(identity.publicKey));
  return exitCode.ok;
}

/** Runs `hypercore node identity rotate`. Replaces the node's key. The node's id does not change. */
export async function identityRotate(options: IdentityOptions, io: Io): Promise<number> {
  const identity = options.offline ? await rotateFile(options) : await ask(options, io, "rotate");
  await printDone("Replaced this node's identity key. Its node id stays the same.", io, options);
  return await print(identity, options, io);
}

async function rotateFile(options: IdentityOptions): Promise<Shown> {
  const { rotateIdentity } = await import("../../../agent/trust/beacon/identity_file.ts");
  try {
    if (options.identityKey === undefined) await checkDataFormat(options.dataDir);
    await rotateIdentity(await pathOf(options), { nowMs: Date.now() });
  } catch (error) {
    throw new CommandError((error as Error).message, exitCode.failed, { cause: error });
  }
  return await readFile(options);
}

async function ask(options: IdentityOptions, io: Io, call: "show" | "rotate"): Promise<Shown> {
  const api = connectApi(options, io);
  try {
    return await api.client(IdentityService)[call]({});
  } catch (error) {
    throw apiError(`Cannot ${call} the identity`, api, error);
  }
}

async function readFile(options: IdentityOptions): Promise<Shown> {
  const path = await pathOf(options);
  const { readIdentity } = await import("../../../agent/trust/beacon/identity_file.ts");
  const { rotationText } = await import("../../../agent/trust/beacon/identity.ts");
  try {
    const identity = await readIdentity(path);
    if (identity === undefined) throw new Error("there is none; the agent makes it when it first starts");
    const { nodeId, publicKey, rotations } = identity;
    return {
      nodeName: "",
      nodeId,
      publicKey: publicKey as Uint8Array<ArrayBuffer>,
      rotations: rotations.map(rotationText),
    };
  } catch (error) {
    const reason = (error as Error).message;
    throw new CommandError(`Cannot show the identity "${path}": ${reason}`, exitCode.failed, {
      cause: error,
    });
  }
}

async function pathOf({ identityKey, dataDir }: IdentityOptions): Promise<string> {
  const { IDENTITY_FILE } = await import("../../../agent/trust/beacon/identity_file.ts");
  return identityKey ?? `${dataDir}/${IDENTITY_FILE}`;
}

async function print(identity: Shown, options: IdentityOptions, io: Io): Promise<number> {
  const { nodeName, nodeId, publicKey, rotations } = identity;
  const key = publicKey.toBase64();
  if (options.json) {
    const shown = {
      ...(nodeName !== "" && { node: nodeName }),
      nodeId,
      publicKey: key,
      rotations: rotations.map((text) => JSON.parse(text)),
    };
    await io.out(`${JSON.stringify(shown, null, 2)}\n`);
  } else {
    await io.out(`node id     ${nodeId}\npublic key  ${key}\nrotations   ${rotations.length}\n`);
  }
  return exitCode.ok;
}
