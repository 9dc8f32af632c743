import assert from "node:assert/strict";
import { basename } from "node:path";
import {
  MAX_SEARCHED_BYTES,
  MAX_SEARCHED_ENTRIES,
  MAX_SEARCHED_FILE_BYTES,
  mentionsAt,
  mentionsIn,
} from "./mentions.ts";

const HOSTS = ["172.17.0.1", "host.docker.internal"];

function portsIn(...texts: string[]): number[][] {
  return mentionsIn(texts.map((text) => ({ place: "", text })), HOSTS).map(({ ports }) => ports);
}

async function temporaryDirectory() {
  const path = await Deno.realPath(await Deno.makeTempDir());
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

Deno.test("a port is found after its host, or in a setting of its own", () => {
  assert.deepEqual(portsIn("proxy_pass http://172.17.0.1:8152/; host.docker.internal:25"), [[8152], [25]]);
  assert.deepEqual(portsIn("DB_HOST=172.17.0.1", "DB_PORT=5432"), [[5432]]);
  assert.deepEqual(portsIn('set $server "172.17.0.1";\nset $port   9105;'), [[9105]]);
  assert.deepEqual(portsIn("DB_HOST=172.17.0.1"), [[]]);
  assert.deepEqual(
    portsIn("172.17.0.10:80 172.17.0.1.example.org:80 my-host.docker.internal:80 port=80"),
    [],
  );
});

Deno.test("the search of a mount skips links, sockets and large files", async () => {
  await using directory = await temporaryDirectory();
  const { path } = directory;
  await Deno.mkdir(`${path}/data/nginx`, { recursive: true });
  await Deno.writeTextFile(`${path}/data/nginx/site.conf`, "172.17.0.1:1");
  await Deno.writeTextFile(`${path}/data/large`, "172.17.0.1:2".padEnd(MAX_SEARCHED_FILE_BYTES + 1));
  await Deno.writeTextFile(`${path}/outside`, "172.17.0.1:3");
  await Deno.symlink("../outside", `${path}/data/link`);
  using _socket = Deno.listen({ transport: "unix", path: `${path}/data/socket` });
  const found = await mentionsAt(`${path}/data`, HOSTS);
  assert.deepEqual(found.map(({ place, ports }) => [basename(place), ports]), [["site.conf", [1]]]);
  assert.deepEqual(await mentionsAt(`${path}/missing`, HOSTS), []);
});

Deno.test("the search of a mount ends after a limited number of files or bytes", async () => {
  await using directory = await temporaryDirectory();
  const searched = async (name: string, { count, size }: { count: number; size: number }) => {
    for (let at = 0; at < count; at++) {
      const parent = `${directory.path}/${name}/${at % 10}`;
      Deno.mkdirSync(parent, { recursive: true });
      Deno.writeTextFileSync(`${parent}/${at}`, "172.17.0.1:80");
      Deno.truncateSync(`${parent}/${at}`, size);
    }
    return (await mentionsAt(`${directory.path}/${name}`, HOSTS)).length;
  };
  assert.equal(await searched("many", { count: MAX_SEARCHED_ENTRIES, size: 20 }), MAX_SEARCHED_ENTRIES - 11);
  const fitting = MAX_SEARCHED_BYTES / MAX_SEARCHED_FILE_BYTES;
  assert.equal(await searched("large", { count: fitting + 1, size: MAX_SEARCHED_FILE_BYTES }), fitting);
});
