import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Api } from "../../client/mod.ts";
import type { Interrupt } from "../../interrupt.ts";

/** Maximum size of an archive chunk in an upload, in bytes. */
const CHUNK_BYTES = 262_144;

/** Creates a volume with the files of a tar archive. Returns the name of the node that stores the volume. Throws CommandError. */
export async function importVolume(
  { name, node, archive }: { name: string; node?: string; archive: AsyncIterable<Uint8Array> },
  { api, interrupt, verb = "import" }: { api: Api; interrupt: Interrupt; verb?: string },
): Promise<string> {
  const requests = messages({ name, node: node ?? "" }, archive as AsyncIterable<Uint8Array<ArrayBuffer>>);
  const answer = await api.client(VolumeService).import(requests, interrupt.callOptions)
    .catch(api.failure(`Cannot ${verb} volume "${name}"`, interrupt));
  return answer.node;
}

async function* messages(
  start: { name: string; node: string },
  archive: AsyncIterable<Uint8Array<ArrayBuffer>>,
) {
  yield { request: { case: "start" as const, value: start } };
  for await (const data of archive) {
    for (let at = 0; at < data.length; at += CHUNK_BYTES) {
      yield { request: { case: "data" as const, value: data.subarray(at, at + CHUNK_BYTES) } };
    }
  }
  yield { request: { case: "end" as const, value: true } };
}
