/** Carries any call of a helper between nodes, in the RPC `Step`. The calling node checks the helper's answers. */

import type { MessageInitShape } from "@bufbuild/protobuf";
import type {
  SandboxStepRequestSchema,
  SandboxTarget,
  SandboxTargetSchema,
} from "../../../proto/gen/hypercore/v1/sandbox_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Request } from "../../../runtime/sandbox/calls.ts";
import type { Channel, Part } from "../../../runtime/sandbox/reply.ts";
import { type StepOptions, Steps } from "../../../runtime/sandbox/steps.ts";
import { takeStart } from "../../rpc/first_message.ts";

type Target = MessageInitShape<typeof SandboxTargetSchema>;

export type StepRequest = {
  request:
    | { case: "start"; value: { target?: SandboxTarget; json: string } }
    | { case: "data"; value: Uint8Array }
    | { case: "end" | undefined };
};

/** Calls `Step` on the node of a sandbox. */
type Send = (
  requests: AsyncIterable<MessageInitShape<typeof SandboxStepRequestSchema>>,
  signal: AbortSignal,
) => AsyncIterable<Part>;

/** The steps of a sandbox whose calls `open` opens. */
export class OpenedSteps extends Steps {
  constructor(override readonly open: Steps["open"]) {
    super();
  }
}

/** Opens a call of a helper on another node. Disposes `slot` with the call. */
export function forward(
  request: Request,
  { data = [], signal, target, send, slot }: StepOptions & { target: Target; send: Send; slot: Disposable },
): Channel {
  async function* requests(): Parameters<Send>[0] {
    yield { request: { case: "start", value: { target, json: JSON.stringify(request) } } };
    for await (const value of data) yield { request: { case: "data", value } };
    yield { request: { case: "end", value: true } };
  }
  const over = new AbortController();
  const dispose = (): void => {
    if (over.signal.aborted) return;
    signal.removeEventListener("abort", dispose);
    over.abort();
    slot[Symbol.dispose]();
  };
  async function* parts(): AsyncGenerator<Part> {
    let end: Part | undefined;
    // The last part waits for the end of the RPC, because its reader would otherwise cancel the RPC.
    for await (const part of send(requests(), over.signal)) {
      if (part.kind === "end") end = part;
      else yield part;
    }
    if (end !== undefined) yield end;
  }
  signal.addEventListener("abort", dispose);
  if (signal.aborted) dispose();
  return { parts: parts(), [Symbol.dispose]: dispose };
}

/** Serves a call that {@linkcode forward} has sent. */
export async function* serveForwarded(
  requests: AsyncIterable<StepRequest>,
  open: (
    target: SandboxTarget | undefined,
    request: Request,
    data: AsyncIterable<Uint8Array>,
  ) => Promise<Channel>,
): AsyncGenerator<Part> {
  const { start: { target, json }, rest } = await takeStart(requests, { action: "enter a sandbox" });
  async function* data(): AsyncGenerator<Uint8Array> {
    for (let next; !(next = await rest.next()).done;) {
      const { request } = next.value;
      if (request.case === "end") return;
      if (request.case === "data") yield request.value;
    }
    throw new RuntimeError("canceled", "the input is incomplete");
  }
  using channel = await open(target, JSON.parse(json), data());
  for (let next; !(next = await channel.parts.next()).done;) yield next.value;
}
