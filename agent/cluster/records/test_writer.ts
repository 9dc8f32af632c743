/**
 * Program for crash tests: writes records to the file given as argument until the process is killed. Prints the index of each
 * record once the record is on disk.
 */
import { RecordFile } from "./record_file.ts";
import { memoryStore } from "./testing.ts";

const store = await memoryStore({ disk: new RecordFile(Deno.args[0]) });
for (let i = 0;; i++) {
  await store.put(`app/${i}`, new Uint8Array(20_000));
  console.log(i);
}
