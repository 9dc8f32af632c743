import assert from "node:assert/strict";
import { runCommand } from "../lib/command.ts";
import { TestDisk } from "../../tests/support/disk.ts";
import { digHoles } from "./holes.ts";

/** Creates files of three blocks with data among zeros. One has capabilities, and one a name that is not UTF-8. */
const CREATE = String.raw`import os, struct
os.mkdir("data")
for name in b"data/program", b"data/caf\xe9\n", b"outside":
    with open(name, "wb") as file: file.write(b"a" + bytes(8190) + b"b" + bytes(5 << 20) + b"c" + bytes(5000))
    os.chmod(name, 0o4555)
    os.utime(name, ns=(1, 1234567890123456789))
os.setxattr("data/program", "security.capability", struct.pack("<5I", 0x2000000, 1 << 10, 0, 0, 0))
os.symlink("../outside", "data/link")`;

const DESCRIBE = `import os, zlib
for name in sorted(b"data/" + each for each in os.listdir(b"data")):
    status, attributes = os.stat(name), [os.getxattr(name, key) for key in os.listxattr(name)]
    print(name, status.st_mode, status.st_mtime_ns, attributes, zlib.crc32(open(name, "rb").read()))`;

Deno.test("zeros become holes, and files keep their content, time and capabilities", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 32 << 20 });
  const run = async (program: string, ...args: string[]) => {
    const { code, stdout, stderr } = await runCommand({ program, args, cwd: disk.path, timeoutMs: 60_000 });
    assert.equal(code, 0, stderr);
    return stdout;
  };
  await run("python3", "-c", CREATE);
  const before = await run("python3", "-c", DESCRIBE);
  await digHoles(`${disk.path}/data`);
  assert.equal(await run("python3", "-c", DESCRIBE), before);
  assert.equal(await run("find", "data", "-type", "f", "-printf", "%k KiB\n"), "12 KiB\n12 KiB\n");
  assert(parseInt(await run("du", "-k", "outside")) > 5 << 10);
});
