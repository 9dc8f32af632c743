import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { execFileSync } from "node:child_process";
import { openPath } from "../../runtime/trees/resolved_paths.ts";
import { writeTar } from "../../tests/support/tar.ts";
import { extract, type ExtractOptions } from "./extract.ts";
import { pack } from "./pack.ts";
import { LIST, ODD_FILES } from "./testing.ts";

const { signal } = new AbortController();

/** A directory with the subdirectory `from`, which a script has filled. */
function scratch(script: string) {
  const dir = Deno.realPathSync(Deno.makeTempDirSync());
  const sh = (script: string, cwd = "from") =>
    execFileSync("sh", ["-ec", script], { cwd: `${dir}/${cwd}`, maxBuffer: Infinity });
  sh(`mkdir from to; cd from; ${script}`, ".");
  return {
    dir,
    sh,
    async *pack() {
      using opened = openPath({ realPath: `${dir}/from` });
      yield* pack(opened, { name: ".", keepsOwners: false, signal });
    },
    extract: (chunks: Iterable<Uint8Array> | AsyncIterable<Uint8Array>, options?: Partial<ExtractOptions>) =>
      extract(ReadableStream.from(chunks), `${dir}/to`, { keepsOwners: false, signal, ...options }),
    [Symbol.dispose]: () => void sh('chmod -R u+w .; rm -r "$PWD"', "."),
  };
}

Deno.test("archives keep links, pipes, long names, modes and times, to and from GNU tar", async () => {
  using files = scratch(ODD_FILES);
  const expected = String(files.sh(LIST));
  await files.extract([files.sh("tar -c .")], { keepsModes: true });
  assert.equal(String(files.sh(LIST, "to")), expected);
  await Deno.writeFile(`${files.dir}/own.tar`, ReadableStream.from(files.pack()));
  assert.equal(String(files.sh(`mkdir back; cd back; tar -xpf ../own.tar; ${LIST}`, ".")), expected);
});

Deno.test("a setuid bit is extracted only on request", async () => {
  for (const options of [{}, { keepsModes: true, dropsSetId: true }]) {
    using files = scratch(":");
    await files.extract([writeTar({ program: { mode: 0o6700 } })], options);
    assert.equal(Deno.statSync(`${files.dir}/to/program`).mode! & 0o7777, 0o700);
  }
});

Deno.test("sparse files keep their data and holes, wherever the archive's chunks end", async () => {
  using files = scratch("echo last >z; truncate -s 9G huge; echo end >>huge; truncate -s 1M only-hole");
  // These fill the map in the header, and one or two further blocks, exactly and by one more.
  const counts = [1, 3, 4, 5, 24, 25, 26, 50];
  for (const count of counts) {
    using file = Deno.createSync(`${files.dir}/from/${count}`);
    for (let at = 0; at < count; at++) {
      file.seekSync(at << 16, Deno.SeekMode.Start);
      file.writeSync(new Uint8Array(700).fill("S".charCodeAt(0) + at % 2));
    }
    if (count % 2 === 1) file.truncateSync(count << 16);
  }
  const archive = files.sh("tar -c --sparse --sort=name .");
  const describe = `cksum ${counts.join(" ")} only-hole z; wc -c huge; tail -c 9 huge`;
  for (const size of [333, 512, 5_000, archive.length]) {
    files.sh("rm -f ./*", "to");
    const length = Math.ceil(archive.length / size);
    await files.extract(Array.from({ length }, (_, at) => archive.subarray(at * size, (at + 1) * size)));
    assert.equal(String(files.sh(describe, "to")), String(files.sh(describe)));
    assert(Deno.statSync(`${files.dir}/to/huge`).blocks! < 1_000);
  }
});

Deno.test("an archive can neither reach a file outside nor create a device", async () => {
  const refused: [Parameters<typeof writeTar>[0], RegExp][] = [
    [{ "../from/own": {} }, /leads out/],
    [{ a: { hardlink: "../from/own" } }, /leads out/],
    [{ a: { symlink: "../from" }, "a/own": {} }, /exists/],
    [{ a: { symlink: "../from" }, b: { hardlink: "a/own" } }, /exists/],
    [[["a", { symlink: "../from/own" }], ["a", {}]], /exists/],
    [[["a", { symlink: "../from" }], ["a", { dir: true, mode: 0o777 }]], /exists/],
    [{ a: { device: { major: 1, minor: 3 } } }, /a: devices are not copied/],
  ];
  for (const [entries, reason] of refused) {
    using files = scratch("echo text >own");
    const before = String(files.sh(LIST));
    await assert.rejects(files.extract([writeTar(entries)], { keepsModes: true }), reason);
    assert.equal(String(files.sh(LIST)), before);
  }
});

Deno.test("a truncated archive, and a name that is not UTF-8, are errors", async () => {
  using files = scratch(`seq 1000 >a; : >"b$(printf '\\377')"`);
  await assert.rejects(files.extract([files.sh("tar -c a").subarray(0, 1_024)]), /end of data/);
  await assert.rejects(files.extract([files.sh("tar -c b*")]), /a name is not UTF-8/);
  await assert.rejects(Array.fromAsync(files.pack()), /a name is not UTF-8/);
});

Deno.test("a file that grows is packed with the size that it had", async () => {
  using files = scratch("head -c 1000000 /dev/zero >log");
  const chunks: Uint8Array[] = [];
  for await (const chunk of files.pack()) {
    chunks.push(chunk);
    files.sh("echo more >>log");
  }
  await files.extract([Buffer.concat(chunks)]);
  assert.equal(Deno.statSync(`${files.dir}/to/log`).size, 1_000_000);
});
