import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import { type Interrupt, untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";

/** Maximum size of an archive chunk in an upload, bytes. */
const CHUNK_BYTES = 262_144;

/** Runs `hypercore volume export NAME > FILE`. Writes the volume's files to standard output, as a tar archive. */
export async function volumeExport(
  name: string,
  options: ClientOptions & { node?: string },
  io: Io,
): Promise<number> {
  if (io.stdoutIsTerminal) {
    throw new UsageError("an archive is no text: redirect standard output to a file");
  }
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const request = { name, node: options.node };
  try {
    const { signal } = interrupt;
    for await (const { data } of api.client(VolumeService).export(request, { signal, timeoutMs: 0 })) {
      await io.out(data);
    }
  } catch (error) {
    const action = `Cannot export volume "${name}"`;
    throw interrupt.error(action, () => apiError(action, api, error));
  }
  return exitCode.ok;
}

/** Runs `hypercore volume import NAME < FILE`. Creates a volume with the files of the tar archive on standard input. */
export async function volumeImport(
  name: string,
  options: ClientOptions & { node?: string; json?: true },
  io: Io,
): Promise<number> {
  if (io.stdinIsTerminal) throw new UsageError("which archive? Give one on standard input");
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const { node: wanted } = options;
  const node = await importVolume({ name, node: wanted, archive: io.stdin() }, { api, interrupt });
  await io.out(options.json ? `${JSON.stringify({ name, node })}\n` : `${name}  ${node}\n`);
  return exitCode.ok;
}

/** Creates a volume with the files of a tar archive. Returns the name of the node that stores the volume. Throws CommandError. */
export async function importVolume(
  { name, node, archive }: { name: string; node?: string; archive: AsyncIterable<Uint8Array> },
  { api, interrupt }: { api: Api; interrupt: Interrupt },
): Promise<string> {
  const requests = messages({ name, node: node ?? "" }, archive as AsyncIterable<Uint8Array<ArrayBuffer>>);
  const call = { signal: interrupt.signal, timeoutMs: 0 };
  const answer = await api.client(VolumeService).import(requests, call).catch((error) => {
    const action = `Cannot import volume "${name}"`;
    throw interrupt.error(action, () => apiError(action, api, error));
  });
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
