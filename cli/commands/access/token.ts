import { create } from "@bufbuild/protobuf";
import { scopeKey } from "../../../agent/spec/scope_names.ts";
import {
  type ApiToken,
  ApiTokenSchema,
  type ScopeRules,
  type TokenLimits,
  TokenService,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { countOf } from "../../../runtime/lib/wording/amounts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { formatBytes } from "../../../runtime/lib/wording/progress_text.ts";
import { connectApi } from "../../client/mod.ts";
import { actionError, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { parsePolicyFile } from "../../options/policy_file.ts";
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
  /** In bytes. */
  disk?: number;
  contained?: boolean;
  privateRange?: string[];
  policy?: string;
  suspend?: boolean;
}

interface Amounts {
  cpus?: number;
  memoryBytes?: number;
  replicas?: number;
  diskBytes?: number;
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
  Logs: ({ role, readsLogs }) => readsLogs || role === "operate" || role === "admin" ? "yes" : "",
  Limits: ({ limits }) => amountsText(limits),
  Rules: ({ rules }) => rulesText(rules),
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
    logs?: true;
    ttl?: number;
    json?: true;
  },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  const { role, scope, ttl, domain: domains, port: ports, image: images } = options;
  const rights = { domains, ports, images, managesData: options.data, ...await rulesOf(options, io) };
  const request = {
    name,
    role,
    scope,
    ...rights,
    privateRanges: options.privateRange,
    allowsOverlap: options.allowOverlap,
    readsLogs: options.logs,
    ttlMs: BigInt(ttl ?? 0),
  };
  const { token, unconfirmedNodes, rules, isNewScope, readsLogs } = await api.client(TokenService).create(
    request,
  )
    .catch(api.failure(`Cannot create token "${name}"`));
  if (scope && role === "operate" && images === undefined) {
    await io.err(
      "note: without --image, this token can start only images that its applications have built\n",
    );
  }
  for (const note of rules ? notesOn(rules, { ...options, name, isNewScope }) : []) {
    await io.err(`note: ${note}\n`);
  }
  await io.out(options.json ? `${JSON.stringify({ name, token })}\n` : `${token}\n`);
  await warnOfUnconfirmed(unconfirmedNodes, io);
  requireApplied(rules, options);
  if (options.logs && !readsLogs) {
    const reason =
      "the agent runs an older release, and has ignored --logs; upgrade it, remove the token, and create it again";
    throw actionError(`Cannot let the token "${name}" read logs`, reason);
  }
  await printDone(`Created the token "${name}". Save it now: it cannot be shown again.`, io, options);
}

/** Runs `hypercore token update`, and prints the properties of the token or scope. */
export async function tokenUpdate(
  name: string | undefined,
  options: ClientOptions & RightOptions & { scope?: string; json?: true },
  io: Io,
): Promise<void> {
  const { scope, domain, port, image, privateRange, data: managesData } = options;
  if (!name === !scope) throw new UsageError("Cannot update a token: give either its name or --scope");
  const subject = name ? `token "${name}"` : `scope "${scope}"`;
  const [domains, ports, images, privateRanges] = [domain, port, image, privateRange]
    .map((texts) => texts && { values: texts.filter((text) => text !== "") });
  const { limits, ...change } = {
    domains,
    ports,
    images,
    managesData,
    privateRanges,
    ...await rulesOf(options, io),
  };
  if (Object.values({ ...limits, ...change }).every((each) => each === undefined)) {
    throw new UsageError(
      `Cannot update ${subject}: say what to change; "hypercore token update --help" lists the options`,
    );
  }
  const api = connectApi(options, io);
  const { token, rules, unconfirmedNodes } = await api.client(TokenService)
    .update({ name, scope, limits, ...change }).catch(api.failure(`Cannot update ${subject}`));
  requireApplied(rules, options);
  const shown = described(token, rules);
  await io.out(options.json ? `${JSON.stringify(shown, null, 2)}\n` : formatAttributes(attributesOf(shown)));
  await warnOfUnconfirmed(unconfirmedNodes, io);
  await printDone(`Updated the ${subject}.`, io, options);
}

/** Runs `hypercore token show`, which says who the caller is. */
export async function tokenShow(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { token, rules, limits, used } = await api.client(TokenService).show({})
    .catch(api.failure("Cannot show the token"));
  const shown = { ...described({ ...token!, limits }, rules), used: amountsOf(used) };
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
  const scopes = new Map(answer.scopes.map((rules) => [rules.scope, rules]));
  const tokens = answer.tokens.map((token) => described(token, scopes.get(scopeKey(token.scope))));
  if (options.json) await io.out(`${JSON.stringify(tokens, null, 2)}\n`);
  else {
    for (const { scope } of answer.tokens) scopes.delete(scopeKey(scope));
    tokens.push(...scopes.values().map((rules) => ({ ...described(undefined, rules), name: "(no token)" })));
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

/** Returns the fields for a scope's rules that the requests to create and to update have in common. */
async function rulesOf(
  { cpus, memory, replicas, disk, contained, policy: file, suspend }: RightOptions,
  io: Io,
) {
  const limits = {
    cpus: cpus && cpus / 1000,
    memoryBytes: memory === undefined ? undefined : BigInt(memory) << 20n,
    replicas,
    diskBytes: disk === undefined ? undefined : BigInt(disk),
  };
  const policy = file === "none" ? "" : file && (await parsePolicyFile(file, io)).text;
  return { limits, isContained: contained, policy, isSuspended: suspend };
}

/** Throws if an agent of release 0.6.0 has ignored a restriction. Its responses have no rules. */
function requireApplied(
  rules: ScopeRules | undefined,
  { disk, contained, policy = "none", suspend }: RightOptions,
): void {
  if (rules !== undefined || !(disk || contained || policy !== "none" || suspend)) return;
  const reason =
    "the agent runs an older release, and has ignored --disk, --contained, --policy and --suspend; upgrade all nodes, and run token update";
  throw actionError("Cannot restrict the scope", reason);
}

/** Returns what the creator of a token should know about the rules of its scope. */
function notesOn(
  rules: ScopeRules,
  { name, isNewScope, contained }: RightOptions & { name: string; isNewScope: boolean },
): string[] {
  const update = commandLine`hypercore token update ${name}`;
  if (!isNewScope) {
    const all = [amountsText(amountsOf(rules.limits)), rulesText(rules)].filter(Boolean).join(", ");
    return [`the scope "${rules.scope}" exists already; its rules are: ${all}`];
  }
  return [
    rules.isContained && rules.privateRanges.length === 0 &&
    `the workloads that the scope's tokens create reach no private address outside the scope's own networks; allow some with "${update} --private-range CIDR"`,
    rules.hasDiskShare &&
    "on a disk that is three quarters full, the scope may use half of the space that others have left; --disk sets a limit instead",
    !rules.isContained && contained === undefined &&
    `the scope can reach private addresses and fill disks, because a node runs an older release; after its upgrade, run "${update} --contained --disk SIZE"`,
  ].filter((note) => note !== false);
}

/** Returns a token as `--json` prints it. Without a token, describes only the scope. */
function described(given: ApiToken | undefined, rules: ScopeRules | undefined) {
  const token = given ?? create(ApiTokenSchema, { scope: rules?.scope, limits: rules?.limits });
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
    readsLogs: token.readsLogs,
    limits: amountsOf(token.limits),
    rules: rules && { ...rules, $typeName: undefined, scope: undefined, limits: undefined },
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
  const [memoryBytes, diskBytes] = [limits.memoryBytes, limits.diskBytes]
    .map((bytes) => bytes === undefined ? undefined : Number(bytes));
  return { cpus: limits.cpus, memoryBytes, replicas: limits.replicas, diskBytes };
}

function amountsText({ cpus, memoryBytes, replicas, diskBytes }: Amounts = {}): string {
  return [
    cpus !== undefined && countOf(cpus, "vCPU"),
    memoryBytes !== undefined && formatBytes(memoryBytes),
    replicas !== undefined && countOf(replicas, "replica"),
    diskBytes !== undefined && `${formatBytes(diskBytes)} of disk`,
  ].filter(Boolean).join(", ");
}

function rulesText(rules: Omit<ScopeRules, "$typeName" | "scope" | "limits"> | undefined): string {
  if (rules === undefined) return "";
  const { isSuspended, isContained, privateRanges, hasDiskShare, policy } = rules;
  const exceptions = privateRanges.length > 0 ? ` except ${privateRanges.join(" ")}` : "";
  return [
    isSuspended && "suspended",
    isContained ? `contained${exceptions}` : "not contained",
    hasDiskShare && "disk share",
    policy !== "" && "policy",
  ].filter(Boolean).join(", ");
}

async function warnOfUnconfirmed(nodes: readonly string[], io: Io): Promise<void> {
  if (nodes.length === 0) return;
  const names = printable(nodes.join(", "));
  await io.err(`warning: ${names} did not confirm the change, and will apply it when reachable again\n`);
}
