import { type OpenPass, type PassStream, sendFiles } from "../../runtime/volumes/rsync.ts";

/** Time by which a receiver asks for changes before the start of the last pass, milliseconds. */
const MARGIN_MS = 2_000;

/** Returns the sending side of a move, which sends `dir/data` through streams in memory. */
export function sender(dir: string): OpenPass {
  return async function* (request, signal) {
    // The file system's own time, without the margin: otherwise all files of a short test would count as changed.
    await Deno.writeTextFile(`${dir}/clock`, "now");
    const startedAtMs = (await Deno.stat(`${dir}/clock`)).mtime!.getTime() + MARGIN_MS - 1;
    const [there, back] = [new TransformStream<Uint8Array>(), new TransformStream<Uint8Array>()];
    const end = (input: ReadableStream<Uint8Array>, output: WritableStream<Uint8Array>): PassStream => ({
      data: () => input,
      send: (data) => ReadableStream.from(data).pipeTo(output),
    });
    const sent = sendFiles(`${dir}/data`, end(back.readable, there.writable), { ...request, signal });
    sent.catch(() => {}); // awaited below
    yield { stream: end(there.readable, back.writable), startedAtMs };
    await sent;
  };
}
