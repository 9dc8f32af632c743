import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { NodeService } from "../../../proto/gen/hypercore/v1/node_pb.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { readAll } from "../../input.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";

/**
 * Maximum size of a payload from standard input, in bytes. The agent has lower limits for events and queries.
 */
const MAX_PAYLOAD_BYTES = 64 * 1024;
/** Margin by which the timeout of a query's API call exceeds the query's own timeout, in milliseconds. */
const QUERY_SLACK_MS = 10_000;
/**
 * Assumed maximum of the agent's default timeout for queries, in milliseconds. Determines the timeout of the API call if
 * `--timeout` is not set.
 */
const QUERY_DEFAULT_MS = 120_000;

/** Runs `hypercore gossip event NAME [PAYLOAD]`. Sends a user event to all members. */
export async function event(
  name: string,
  text: string | undefined,
  options: ClientOptions & { json?: true; coalesce: boolean },
  io: Io,
): Promise<void> {
  const payload = await payloadBytes(text, io);
  const api = connectApi(options, io);
  const request = { name, payload, coalesce: options.coalesce };
  await api.client(ClusterAdminService).sendEvent(request).catch(api.failure(`Cannot send event "${name}"`));
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `event "${printable(name)}" sent\n`);
}

export interface QueryOptions extends ClientOptions {
  json?: true;
  node?: string[];
  tag?: [string, string][];
  ack: boolean;
  relayFactor?: number;
  timeout?: number;
}

/** Runs `hypercore gossip query NAME [PAYLOAD]`. Prints acks and responses on arrival, or all at the end with `--json`. */
export async function query(
  name: string,
  text: string | undefined,
  options: QueryOptions,
  io: Io,
): Promise<void> {
  const payload = await payloadBytes(text, io);
  const api = connectApi(options, io);
  const stream = api.client(ClusterAdminService).query(
    {
      name,
      payload,
      nodes: options.node ?? [],
      tags: Object.fromEntries(options.tag ?? []),
      requestAck: options.ack,
      relayFactor: options.relayFactor ?? 0,
      timeoutMs: options.timeout ?? 0,
    },
    { timeoutMs: (options.timeout ?? QUERY_DEFAULT_MS) + QUERY_SLACK_MS },
  );
  const acks: string[] = [];
  const responses: { from: string; payload: string }[] = [];
  try {
    for await (const { event } of stream) {
      if (event.case === "ack") {
        acks.push(event.value);
        if (!options.json) await io.out(`ack from "${printable(event.value)}"\n`);
      } else if (event.case === "answer") {
        const text = new TextDecoder().decode(event.value.payload);
        responses.push({ from: event.value.from, payload: text });
        if (!options.json) await io.out(`answer from "${printable(event.value.from)}": ${printable(text)}\n`);
      }
    }
  } catch (error) {
    throw apiError(`Cannot send query "${name}"`, api, error);
  }
  await io.out(
    options.json
      ? `${JSON.stringify({ acks, responses }, null, 2)}\n`
      : `${acks.length} acknowledgements, ${responses.length} answers\n`,
  );
}

type Options = ClientOptions & { json?: true };

/** Runs `hypercore gossip rtt NODE [OTHER]`. Prints the estimated round-trip time between two members. */
export async function rtt(
  from: string,
  other: string | undefined,
  options: Options,
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  try {
    const to = other ?? (await api.client(NodeService).info({})).nodeName;
    const { rttMs } = await api.client(ClusterAdminService).rtt({ from, to });
    await io.out(
      options.json
        ? `${JSON.stringify({ from, to, rttMs })}\n`
        : `${from} and ${to}: ${rttMs.toFixed(3)} ms\n`,
    );
  } catch (error) {
    throw apiError(`Cannot estimate the round-trip time to "${from}"`, api, error);
  }
}

/** Runs `hypercore gossip reachability`. Exits with 1 if an alive member did not respond. */
export async function reachability(options: Options, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const { members, acked, missing } = await api.client(ClusterAdminService).reachability({})
    .catch(api.failure("Cannot check which members respond"));
  if (options.json) {
    await io.out(`${JSON.stringify({ members, acked, missing }, null, 2)}\n`);
  } else {
    await io.out(`${acked.length} of ${members} live members responded\n`);
    for (const name of missing) await io.out(`no response: ${name}\n`);
  }
  return missing.length === 0 ? exitCode.ok : exitCode.failed;
}

async function payloadBytes(payload: string | undefined, io: Io): Promise<Uint8Array<ArrayBuffer>> {
  if (payload !== "-") return new TextEncoder().encode(payload);
  const bytes = await readAll(io, { what: "the payload", maxBytes: MAX_PAYLOAD_BYTES });
  if (io.stdinIsTerminal && bytes.length === 0) {
    throw new CommandError("Cannot read the payload: there is none");
  }
  return bytes;
}
