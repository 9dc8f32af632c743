import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { until } from "../../tests/support/until.ts";
import { type FileAccess, MAX_FILE_BYTES } from "../contract/file_access.ts";

/** A running BusyBox container, and the file access that is tested against it. */
export interface FilesUnderTest {
  files: FileAccess;
  id: string;
  /** Runs a script as root of the container, and returns its output. */
  shell(script: string): Promise<string>;
  /** The user of the container's process, in the form `UID:GID`. */
  owner: string;
  /** A directory of the container that is read-only. */
  readOnly: string;
}

/**
 * Tests `FileAccess.get` and `put`, whose implementations differ between containers and virtual machines.
 * Each call takes a second in an emulated virtual machine.
 */
export async function checkSingleFiles({ files, id, shell, owner, readOnly }: FilesUnderTest): Promise<void> {
  const get = async (path: string) =>
    Buffer.concat(await Array.fromAsync(files.get(id, path), ({ data }) => data));
  const put = (path: string, data: Uint8Array, sizeBytes = data.length) =>
    files.put(id, path, { sizeBytes, data: ReadableStream.from([data]) });
  const [odd, content] = ["/tmp/one/-a $b\\n", randomBytes(300_000)];
  // In a virtual machine, the `chmod u+s` below cannot set the setuid bit.
  await shell(
    `busybox mkdir /tmp/one; cd /tmp/one; echo old >old
    busybox chmod 750 old; busybox chown 7:8 old; busybox chmod u+s old
    busybox ln -s ../../../../tmp/one/old link; busybox mkfifo fifo; busybox truncate -s ${
      MAX_FILE_BYTES + 1
    } huge`,
  );
  await put(odd, content);
  assert.deepEqual(await get(odd), content);

  await assert.rejects(put("/tmp/one/old", content, content.length + 1), { code: "invalid" });
  assert.equal(String(await get("/tmp/one/link")), "old\n");
  await put("/tmp/one/old", new Uint8Array());
  await assert.rejects(put("/tmp/one/link", content), { code: "precondition", message: /symbolic link/ });
  await assert.rejects(put(`${readOnly}/new`, content), { code: "precondition", message: /Read-only/ });
  await assert.rejects(get("/tmp/one/fifo"), { code: "precondition", message: /not a regular file/ });
  await assert.rejects(get("/tmp/one/huge"), { code: "precondition", message: /more than \d+ bytes/ });

  const leave = new AbortController();
  const stalled = new ReadableStream({ start: (controller) => controller.enqueue(content) });
  const upload = files.put(id, "/tmp/one/half", { sizeBytes: 1 << 20, data: stalled, signal: leave.signal });
  await until("the upload has begun", async () => (await shell("echo /tmp/one/.upload-*")).length > 30);
  leave.abort();
  await assert.rejects(upload, { code: "canceled" });
  assert.equal(
    await shell("cd /tmp/one; busybox ls -A | busybox wc -l; busybox stat -c '%u:%g %a %s' ./-a* old"),
    `5\n${owner} 644 300000\n7:8 750 0\n`,
  );
}
