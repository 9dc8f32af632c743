import { createSerf, type Serf, type SerfOptions } from "../../gossip/mod.ts";

/** Timeout of a query, milliseconds; a query always takes the whole timeout. */
const ANSWER_MS = 6_000;

/**
 * Options of a node, passed on its command line: those of `createSerf`, keys as base64, and members to join.
 */
export interface NodeOptions extends Omit<SerfOptions, "keys"> {
  keys?: string[];
  join?: string[];
}

/** Commands to a node; each is a line of JSON on standard input, answered by one line. */
export type NodeCommand =
  | { do: "members" }
  | { do: "event"; name: string }
  | { do: "query"; name: string; relayFactor?: number }
  | { do: "tags"; tags: Record<string, string> }
  | { do: "leave" };

/** A member as a node sees it. */
export interface MemberView {
  status: string;
  address: string;
}

async function answer(serf: Serf, command: NodeCommand): Promise<unknown> {
  switch (command.do) {
    case "members":
      return Object.fromEntries(
        serf.members().map(({ name, status, host, port }) => [name, { status, address: `${host}:${port}` }]),
      );
    case "event":
      return serf.userEvent(command.name), null;
    case "query": {
      const { acks, responses } = await serf.query(command.name, {
        requestAck: true,
        relayFactor: command.relayFactor,
        timeoutMs: ANSWER_MS,
      });
      return {
        acks,
        responses: responses.map(({ from, payload }) => [from, new TextDecoder().decode(payload)]),
      };
    }
    case "tags":
      return serf.setTags(command.tags), null;
    case "leave":
      return await serf.leave(), null;
  }
}

/** Runs a node as a separate process until its standard input ends. It answers every query with its name. */
if (import.meta.main) {
  const { join, keys, ...options } = JSON.parse(Deno.args[0]) as NodeOptions;
  await using serf = await createSerf({
    profile: "lan",
    ...options,
    keys: keys?.map((key) => Uint8Array.fromBase64(key)),
  });
  serf.listen((event) => {
    if (event.kind === "query") serf.respond(event, `${serf.name} got ${event.name}`);
  });
  if (join) await serf.retryJoin(join, { firstPauseMs: 200, longestPauseMs: 2_000 });
  console.log(JSON.stringify(serf.local.port));
  let rest = "";
  for await (const text of Deno.stdin.readable.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split("\n");
    rest = lines.pop()!;
    for (const line of lines) {
      const reply = await answer(serf, JSON.parse(line)).then(
        (value) => ({ value: value ?? null }),
        (error) => ({ error: String(error) }),
      );
      console.log(JSON.stringify(reply));
    }
  }
}
