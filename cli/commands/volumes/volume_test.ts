import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { parseMount, parseVolume } from "../../parse/mounts.ts";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

Deno.test("mounts are written as in Docker", () => {
  const none = { readOnly: false, sizeBytes: 0n };
  assert.deepEqual(parseVolume("pg:/data"), { ...none, type: "volume", source: "pg", target: "/data" });
  assert.equal(parseVolume("pg:/data:ro").readOnly, true);
  assert.deepEqual(parseMount("type=bind,src=/srv,dst=/www,readonly"), {
    type: "bind",
    source: "/srv",
    target: "/www",
    readOnly: true,
    sizeBytes: 0n,
  });
  assert.equal(parseMount("type=tmpfs,target=/cache,size=1m").sizeBytes, 1_048_576n);
  for (
    const [text, reason] of [
      ["~/srv:/www", /neither a volume nor an absolute path/],
      ["pg", /not NAME:\/path/],
      ["pg:/a:rx", /"rx" is not a volume option/],
      ["p g:/a", /"p g" is not a valid volume name/],
      ["pg:data", /not an absolute path/],
    ] as const
  ) assert.throws(() => parseVolume(text), reason);
  assert.partialDeepStrictEqual(parseVolume("/srv:/www:z,slave"), {
    type: "bind",
    createSource: true,
    propagation: "rslave",
  });
  assert.throws(
    () => parseMount("src=a,dst=/a,volume-subpath=b/../.."),
    /normalized relative path within the volume/,
  );
  assert.throws(() => parseVolume("/srv/dev:/dev"), /belongs to the kernel/);
  assert.throws(() => parseMount("type=bind,from=/srv"), /"from" is not one of/);
  assert.throws(() => parseMount("type=nfs,source=a,target=/a"), /unknown type "nfs"/);
});

Deno.test("volumes are listed, and unreachable ones are reported", async () => {
  const removed: string[] = [];
  await using api = await serveFakeApi({
    volumes: {
      list: ({ name, sizes }) => ({
        volumes: [
          {
            name: "pg",
            node: "n1",
            workload: "db",
            target: "/data",
            usedBy: "w1",
            sizeBytes: sizes ? 7n : undefined,
            backups: [{ atMs: BigInt(Date.now() - 300_500), nodes: ["n2"] }],
          },
          { name: "old", node: "n2", problem: "its node is unreachable" },
        ].filter((volume) => name === "" || volume.name === name),
        missing: Object.fromEntries(name === "" ? [["n3", "no answer"]] : []),
      }),
      remove({ name, node, lost }) {
        if (name === "pg") throw new ConnectError("it is in use", Code.FailedPrecondition);
        removed.push(`${name} ${node} ${lost}`);
        return {};
      },
    },
  });
  const at = ["--api", api.address];
  const list = await runCli(["volume", "list", ...at]);
  assert.match(list.out, /^pg +n1 +db +\/data +5m +in use$/m);
  assert.match(list.out, /^old +n2 +- +- +- +its node is unreachable$/m);
  assert.deepEqual(
    [list.code, list.err],
    [1, "hypercore: the volumes of node n3 could not be listed: no answer\n"],
  );
  const { sizeBytes, usedBy } = JSON.parse((await runCli(["volume", "inspect", "pg", ...at])).out);
  assert.deepEqual([sizeBytes, usedBy], [7, "w1"]);
  assert.match((await runCli(["volume", "inspect", "no", ...at])).err, /Cannot find volume "no"/);
  assert.equal((await runCli(["volume", "remove", "old", "--node", "n2", "--lost", ...at])).out, "old\n");
  assert.deepEqual(removed, ["old n2 true"]);
  assert.equal((await runCli(["volume", "remove", "one", "two", "one", ...at])).out, "one\ntwo\n");
  assert.deepEqual(removed.slice(1), ["one  false", "two  false"]);
  const { code, out, err } = await runCli(["volume", "remove", "pg", "three", ...at]);
  assert.deepEqual([code, out], [1, "three\n"]);
  assert.match(err, /^hypercore: Cannot remove volume "pg".*it is in use\nDeleted the volume "three"\.\n$/);
});

Deno.test("volumes are backed up and restored, and the new volume is printed", async () => {
  const calls: string[] = [];
  const atMs = BigInt(Date.UTC(2026, 0, 31, 12));
  await using api = await serveFakeApi({
    backups: {
      create({ volume, node }) {
        calls.push(`create ${volume} ${node}`);
        return { atMs, nodes: ["n2", "n3"] };
      },
      restore({ volume, atMs: wanted, newName }) {
        calls.push(`restore ${volume} ${wanted} ${newName}`);
        return { volume: "pg2", node: "n1", atMs };
      },
      removeAll({ volume }) {
        calls.push(`remove ${volume}`);
        return {};
      },
    },
  });
  const at = ["--api", api.address];
  assert.equal((await runCli(["volume", "backup", "pg", ...at])).out, "2026-01-31T12:00:00.000Z on n2, n3\n");
  const restored = await runCli([
    "volume",
    "restore",
    "pg",
    "--at",
    "2026-01-31T12:30:00Z",
    "--as",
    "pg2",
    ...at,
  ]);
  assert.deepEqual(
    [restored.out, restored.err],
    ["pg2\n", 'Restored the backup of 2026-01-31T12:00:00.000Z as the volume "pg2" on n1.\n'],
  );
  assert.equal((await runCli(["volume", "remove", "pg", "--backups", ...at])).out, "pg\n");
  assert.deepEqual(calls, ["create pg ", `restore pg ${atMs + 1_800_000n} pg2`, "remove pg"]);
  assert.match((await runCli(["volume", "restore", "pg", "--at", "tomorrow", ...at])).err, /is not a time/);
  const spawn = ["spawn", "--image", "a", "--volume", "pg:/data", "--backup"];
  assert.match((await runCli([...spawn, "keep=3"])).err, /every=TIME is missing/);
  assert.match((await runCli([...spawn, "every=1s"])).err, /"1s" is not between/);
});

Deno.test("a volume is written to standard output and read from standard input", async () => {
  const archive = new TextEncoder().encode("archive ".repeat(100_000));
  let received = "";
  await using api = await serveFakeApi({
    volumes: {
      async *export({ name }) {
        yield await Promise.resolve({ data: archive });
        if (name === "cut") {
          throw cannot("export it", "precondition", "files changed");
        }
      },
      async import(requests) {
        for await (const { request } of requests) {
          if (request.case === "data") received += new TextDecoder().decode(request.value);
          else received += `${request.case} `;
        }
        return { node: "n1" };
      },
    },
  });
  const at = ["--api", api.address];
  const { out } = await runCli(["volume", "export", "pg", ...at]);
  assert.equal(out.length, archive.length);
  const cut = await runCli(["volume", "export", "cut", ...at]);
  assert.deepEqual([cut.code, cut.err.includes("files changed")], [1, true]);
  const stdin = new Blob([archive]).stream();
  assert.equal((await runCli(["volume", "import", "pg", ...at], { stdin })).out, "pg  n1\n");
  assert.equal(received, `start ${out}end `);
  assert.equal((await runCli(["volume", "import", "pg", ...at], { terminal: true })).code, 2);
});
