import { writeAll } from "../../runtime/lib/streams.ts";

const PAGE = new Uint8Array(8_192).fill(1);

/** The two ways in which programs commit a page to a log. The second also waits for the file system's journal. */
export const COMMITS = {
  async "overwrite and fdatasync"(file: Deno.FsFile): Promise<void> {
    file.seekSync(0, Deno.SeekMode.Start);
    await writeAll(file, PAGE);
    await file.syncData();
  },

  async "append and fsync"(file: Deno.FsFile): Promise<void> {
    file.seekSync(0, Deno.SeekMode.End);
    await writeAll(file, PAGE);
    await file.sync();
  },
};
