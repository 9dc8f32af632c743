import { TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatTable, formatTime } from "../../output/mod.ts";

/** Runs `hypercore token create NAME`. Creates an API token and prints it. */
export async function tokenCreate(
  name: string,
  options: ClientOptions & {
    role: string;
    scope?: string;
    domain?: string[];
    port?: string[];
    image?: string[];
    ttl?: number;
    json?: true;
  },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  const { role, scope, ttl, domain: domains, port: ports, image: images } = options;
  const request = { name, role, scope, domains, ports, images, ttlMs: BigInt(ttl ?? 0) };
  const { token } = await api.client(TokenService).create(request)
    .catch(api.failure(`Cannot create token "${name}"`));
  if (scope && role === "operate" && images === undefined) {
    await io.err(
      "note: without --image, this token can start only images that its applications have built\n",
    );
  }
  await io.out(options.json ? `${JSON.stringify({ name, token })}\n` : `${token}\n`);
  await printDone(`Created the token "${name}". Save it now: it cannot be shown again.`, io, options);
  return exitCode.ok;
}

/** Runs `hypercore token list`. */
export async function tokenList(options: ClientOptions & { json?: true }, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const answer = await api.client(TokenService).list({}).catch(api.failure("Cannot list tokens"));
  const tokens = answer.tokens.map((
    { name, role, scope, domains, ports, images, createdAtMs, createdBy, expiresAtMs },
  ) => ({
    name,
    role,
    scope: scope || undefined,
    domains,
    ports,
    images,
    createdAt: formatTime(createdAtMs),
    createdBy,
    expiresAt: expiresAtMs === 0n ? undefined : formatTime(expiresAtMs),
    isExpired: expiresAtMs !== 0n && Number(expiresAtMs) <= Date.now(),
  }));
  if (options.json) await io.out(`${JSON.stringify(tokens, null, 2)}\n`);
  else {
    await io.out(formatTable(
      ["NAME", "ROLE", "SCOPE", "DOMAINS", "PORTS", "IMAGES", "CREATED", "BY", "EXPIRES"],
      tokens.map((
        { name, role, scope = "", domains, ports, images, createdAt, createdBy, expiresAt = "", isExpired },
      ) => [
        name,
        role,
        scope,
        ...[domains, ports, images].map((texts) => texts.join(",")),
        createdAt,
        createdBy,
        isExpired ? `${expiresAt}, expired` : expiresAt,
      ]),
    ));
  }
  return exitCode.ok;
}

/** Runs `hypercore token remove NAME`. */
export async function tokenRemove(
  name: string,
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  await api.client(TokenService).remove({ name }).catch(api.failure(`Cannot remove token "${name}"`));
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
  await printDone(`Removed the token "${name}".`, io, options);
  return exitCode.ok;
}

/** Runs `hypercore token replace-key`. Replaces the key of the agents' API certificates, and prints the new public-key pin. */
export async function replaceApiKey(options: ClientOptions & { json?: true }, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const { pin } = await api.client(TokenService).replaceKey({})
    .catch(api.failure("Cannot replace the key of the API's certificates"));
  await io.out(options.json ? `${JSON.stringify({ pin })}\n` : `${pin}\n`);
  await printDone(
    "Replaced the key of the API's certificates. Clients that use --api-pin need the new pin.",
    io,
    options,
  );
  return exitCode.ok;
}
