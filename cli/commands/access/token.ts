import { type ApiToken, type TokenLimits, TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { countOf } from "../../../runtime/lib/wording/amounts.ts";
import { formatBytes } from "../../../runtime/lib/wording/progress_text.ts";
import { connectApi } from "../../client/mod.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatAttributes, formatTable, formatTime, printable } from "../../output/mod.ts";

/** The options that say what a token with a scope may use. A limit of 0 means none. */
interface RightOptions {
  domain?: string[];
  port?: string[];
  image?: string[];
  data?: boolean;
  /** In thousandths of a vCPU. */
  cpus?: number;
  /** In MiB. */
  memory?: number;
  replicas?: number;
}

interface Amounts {
  cpus?: number;
  memoryBytes?: number;
  replicas?: number;
}

/** The properties of a token that the commands print, by title. */
const COLUMNS: Record<string, (token: ReturnType<typeof described>) => string> = {
  Name: ({ name }) => name,
  Role: ({ role }) => role,
  Scope: ({ scope = "" }) => scope,
  Domains: ({ domains }) => domains.join(","),
  Ports: ({ ports }) => ports.join(","),
  Images: ({ images }) => images.join(","),
  Data: ({ managesData }) => managesData ? "yes" : "",
  Limits: ({ limits }) => amountsText(limits),
  Created: ({ createdAt = "" }) => createdAt,
  By: ({ createdBy }) => createdBy,
  Expires: ({ expiresAt = "", isExpired }) => isExpired ? `${expiresAt}, expired` : expiresAt,
};

/** Runs `hypercore token create NAME`. Creates an API token and prints it. */
export async function tokenCreate(
  name: string,
  options: ClientOptions & RightOptions & {
    role: string;
    scope?: string;
    allowOverlap?: true;
    ttl?: number;
    json?: true;
  },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  const { role, scope, ttl, domain: domains, port: ports, image: images } = options;
  const rights = { domains, ports, images, managesData: options.data, limits: limitsOf(options) };
  const request = {
    name,
    role,
    scope,
    ...rights,
    allowsOverlap: options.allowOverlap,
    ttlMs: BigInt(ttl ?? 0),
  };
  const { token, unconfirmedNodes } = await api.client(TokenService).create(request)
    .catch(api.failure(`Cannot create token "${name}"`));
  if (scope && role === "operate" && images === undefined) {
    await io.err(
      "note: without --image, this token can start only images that its applications have built\n",
    );
  }
  await io.out(options.json ? `${JSON.stringify({ name, token })}\n` : `${token}\n`);
  await warnOfUnconfirmed(unconfirmedNodes, io);
  await printDone(`Created the token "${name}". Save it now: it cannot be shown again.`, io, options);
}

/** Runs `hypercore token update NAME`, and prints the token's properties. */
export async function tokenUpdate(
  name: string,
  options: ClientOptions & RightOptions & { json?: true },
  io: Io,
): Promise<void> {
  const { domain, port, image, data: managesData, cpus, memory, replicas } = options;
  if ([domain, port, image, managesData, cpus, memory, replicas].every((each) => each === undefined)) {
    const flags = "--domain, --port, --image, --data, --no-data, --cpus, --memory or --replicas";
    throw new UsageError(`Cannot update token "${name}": say what to change, with ${flags}`);
  }
  const api = connectApi(options, io);
  const [domains, ports, images] = [domain, port, image]
    .map((texts) => texts && { values: texts.filter((text) => text !== "") });
  const { token, unconfirmedNodes } = await api.client(TokenService)
    .update({ name, domains, ports, images, managesData, limits: limitsOf(options) })
    .catch(api.failure(`Cannot update token "${name}"`));
  const shown = described(token!);
  await io.out(options.json ? `${JSON.stringify(shown, null, 2)}\n` : formatAttributes(attributesOf(shown)));
  await warnOfUnconfirmed(unconfirmedNodes, io);
  await printDone(`Updated the token "${name}".`, io, options);
}

/** Runs `hypercore token show`, which says who the caller is. */
export async function tokenShow(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { token, limits, used } = await api.client(TokenService).show({})
    .catch(api.failure("Cannot show the token"));
  const shown = { ...described({ ...token!, limits }), used: amountsOf(used) };
  await io.out(
    options.json
      ? `${JSON.stringify(shown, null, 2)}\n`
      : formatAttributes([...attributesOf(shown), ["In use", amountsText(shown.used)]]),
  );
}

/** Runs `hypercore token list`. */
export async function tokenList(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const answer = await api.client(TokenService).list({}).catch(api.failure("Cannot list tokens"));
  const tokens = answer.tokens.map(described);
  if (options.json) await io.out(`${JSON.stringify(tokens, null, 2)}\n`);
  else {
    await io.out(formatTable(
      Object.keys(COLUMNS).map((title) => title.toUpperCase()),
      tokens.map((token) => Object.values(COLUMNS).map((text) => text(token))),
    ));
  }
}

/** Runs `hypercore token remove NAME`. */
export async function tokenRemove(
  name: string,
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  const { unconfirmedNodes } = await api.client(TokenService).remove({ name }).catch(
    api.failure(`Cannot remove token "${name}"`),
  );
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
  await warnOfUnconfirmed(unconfirmedNodes, io);
  await printDone(`Removed the token "${name}".`, io, options);
}

/** Runs `hypercore token replace-key`. Replaces the key of the agents' API certificates, and prints the new public-key pin. */
export async function replaceApiKey(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { pin } = await api.client(TokenService).replaceKey({})
    .catch(api.failure("Cannot replace the key of the API's certificates"));
  await io.out(options.json ? `${JSON.stringify({ pin })}\n` : `${pin}\n`);
  await printDone(
    "Replaced the key of the API's certificates. Clients that use --api-pin need the new pin.",
    io,
    options,
  );
}

function limitsOf({ cpus, memory, replicas }: RightOptions) {
  return {
    cpus: cpus && cpus / 1000,
    memoryBytes: memory === undefined ? undefined : BigInt(memory) << 20n,
    replicas,
  };
}

/** Returns a token as `--json` prints it. */
function described(token: ApiToken) {
  const { name, role, scope, domains, ports, images, managesData, createdAtMs, createdBy, expiresAtMs } =
    token;
  return {
    name,
    role,
    scope: scope || undefined,
    domains,
    ports,
    images,
    managesData,
    limits: amountsOf(token.limits),
    createdAt: createdAtMs === 0n ? undefined : formatTime(createdAtMs),
    createdBy,
    expiresAt: expiresAtMs === 0n ? undefined : formatTime(expiresAtMs),
    isExpired: expiresAtMs !== 0n && Number(expiresAtMs) <= Date.now(),
  };
}

function attributesOf(token: ReturnType<typeof described>): [string, string][] {
  return Object.entries(COLUMNS).map(([title, text]) => [title, printable(text(token), Infinity)]);
}

function amountsOf(limits: TokenLimits | undefined): Amounts | undefined {
  if (limits === undefined) return undefined;
  const { cpus, memoryBytes, replicas } = limits;
  return { cpus, memoryBytes: memoryBytes === undefined ? undefined : Number(memoryBytes), replicas };
}

function amountsText({ cpus, memoryBytes, replicas }: Amounts = {}): string {
  return [
    cpus !== undefined && countOf(cpus, "vCPU"),
    memoryBytes !== undefined && formatBytes(memoryBytes),
    replicas !== undefined && countOf(replicas, "replica"),
  ].filter(Boolean).join(", ");
}

async function warnOfUnconfirmed(nodes: readonly string[], io: Io): Promise<void> {
  if (nodes.length === 0) return;
  const names = printable(nodes.join(", "));
  await io.err(`warning: ${names} did not confirm the change, and will apply it when reachable again\n`);
}
