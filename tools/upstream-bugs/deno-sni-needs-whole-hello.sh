#!/usr/bin/env bash
# Deno 2.9.11: a listener of `Deno.listenTls` that selects its certificate by server name (the internal `resolverSymbol`) fails
# the handshake with "WouldBlock" if the ClientHello arrives in two parts, or after the accept.
#
# A ClientHello with a post-quantum key share needs two TCP segments on Ethernet, but only one on loopback, where servers are usually tested.
# A listener with a single certificate waits for the rest.
#
# Seen:  single: late ok, in parts ok
#        by name: late WouldBlock, in parts WouldBlock
#
# Needs npm and openssl.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=a.test -days 1 2>/dev/null

cat >server.mjs <<'PROGRAM'
import net from "node:net";
import { Duplex } from "node:stream";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";

const pair = { cert: Deno.readTextFileSync("cert.pem"), key: Deno.readTextFileSync("key.pem") };
const kinds = { single: pair, "by name": { [Deno[Deno.internal].resolverSymbol]: () => pair } };

async function handshake(keys, partsOf) {
  using listener = Deno.listenTls({ hostname: "127.0.0.1", port: 0, ...keys });
  const tcp = net.connect(listener.addr.port, "127.0.0.1").setNoDelay().on("error", () => {});
  const socket = new Duplex({
    read() {},
    async write(bytes, _encoding, done) {
      for (const part of partsOf(bytes)) await setTimeout(300).then(() => tcp.write(part));
      done();
    },
  });
  tcp.on("data", (bytes) => socket.push(bytes));
  tls.connect({ socket, servername: "a.test", rejectUnauthorized: false }).on("error", () => {});
  return await (await listener.accept()).handshake().then(() => "ok", (error) => error.name);
}

for (const [kind, keys] of Object.entries(kinds)) {
  const late = await handshake(keys, (bytes) => [bytes]);
  const inParts = await handshake(keys, (bytes) => [bytes.subarray(0, 20), bytes.subarray(20)]);
  console.log(`${kind}: late ${late}, in parts ${inParts}`);
}
Deno.exit();
PROGRAM
npm install --silent --no-fund --no-audit --prefix "$work" deno@2.9.11
output=$(node_modules/.bin/deno run --no-config --allow-all server.mjs)
echo "$output"
[ "$output" = "single: late ok, in parts ok
by name: late WouldBlock, in parts WouldBlock" ] || { echo "this has changed" >&2; exit 1; }
