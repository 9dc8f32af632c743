import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type { TerminalService } from "../../proto/gen/hypercore/v1/terminal_pb.ts";
import {
  type ExecRequest,
  ExecRequestSchema,
  type WorkloadService,
} from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { cannot, type RuntimeError } from "../../runtime/lib/errors.ts";
import { withFirst } from "../rpc/first_message.ts";
import { clientName } from "../rpc/principal.ts";

/**
 * Returns a service through which a client can use `exec` without a bidirectional stream. The client receives
 * the output as a stream, and sends each piece of input in a separate call. Each terminal runs through
 * `exec`, so the same limits apply.
 */
export function terminalService(
  exec: ServiceImpl<typeof WorkloadService>["exec"],
): ServiceImpl<typeof TerminalService> {
  const terminals = new Map<string, { owner?: string; input: WritableStream<ExecRequest> }>();
  return {
    async *open(start, context) {
      const terminal = crypto.randomUUID();
      using undo = new DisposableStack();
      const { readable, writable } = new TransformStream<ExecRequest, ExecRequest>({
        start: (controller) => undo.defer(() => controller.terminate()),
      });
      terminals.set(terminal, { owner: clientName(context), input: writable });
      undo.defer(() => terminals.delete(terminal));
      // Also remove the terminal when the call is aborted, because this generator stays suspended, and would
      // not clean up, if the client does not read.
      context.signal.addEventListener("abort", () => undo.dispose(), { once: true });
      const first = create(ExecRequestSchema, { request: { case: "start", value: start } });
      for await (const message of exec(withFirst(first, readable.values()), context)) {
        yield { terminal, message };
      }
    },
    async send({ terminal, message = create(ExecRequestSchema) }, context) {
      const { owner, input } = terminals.get(terminal) ?? {};
      if (input === undefined || owner !== clientName(context)) throw ended();
      if (input.locked) {
        throw cannot("write to the terminal", "precondition", "earlier input is not read yet; wait for it");
      }
      const writer = input.getWriter();
      await writer.write(message).catch(() => Promise.reject(ended()));
      writer.releaseLock();
      return {};
    },
  };
}

function ended(): RuntimeError {
  return cannot("write to the terminal", "not-found", "it has ended; open another one");
}
