import type { MessageInitShape } from "@bufbuild/protobuf";
import type { MoveEventSchema } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { RuntimeError, type RuntimeErrorCode } from "../../runtime/lib/errors.ts";
import { streamProgress } from "../rpc/progress.ts";

/** Event that reports a step of a move. */
export type MoveStep = MessageInitShape<typeof MoveEventSchema>;

/** Runs the placement of a workload, and yields the progress of the copies of its volumes. Returns its result. */
export async function* withCopySteps<T>(
  id: string,
  place: Parameters<typeof streamProgress<T>>[0],
): AsyncGenerator<MoveStep, T> {
  let result!: T;
  for await (const event of streamProgress(place)) {
    if (event.case === "result") result = event.value;
    if (event.case !== "pull" || event.value.status !== "copying") continue;
    const { digest, bytes, totalBytes, bytesPerSecond } = event.value;
    yield {
      id,
      step: "copying",
      detail: digest,
      bytes: BigInt(bytes),
      totalBytes: BigInt(totalBytes),
      bytesPerSecond: BigInt(Math.round(bytesPerSecond)),
    };
  }
  return result;
}

/** Returns the error of a move that has failed. */
export function refusal(
  id: string,
  code: RuntimeErrorCode,
  reason: string,
  options?: ErrorOptions,
): RuntimeError {
  return new RuntimeError(code, `Cannot move workload "${id}": ${reason}`, options);
}
