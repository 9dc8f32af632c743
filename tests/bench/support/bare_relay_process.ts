// The least that a proxy on Deno's sockets can do: sends each request unparsed to a connection of its own to the upstream, and the
// response back. Only for messages that arrive in one read. Arguments: port, upstream port, [cert, key].
const [port, upstreamPort, certFile, keyFile] = Deno.args;
const address = { hostname: "127.0.0.1", port: Number(port) };
const listener = certFile === undefined ? Deno.listen(address) : Deno.listenTls({
  ...address,
  cert: Deno.readTextFileSync(certFile),
  key: Deno.readTextFileSync(keyFile),
});

async function copy(from: Deno.Conn, to: Deno.Conn): Promise<void> {
  const buffer = new Uint8Array(32 << 10);
  for (let count; (count = await from.read(buffer)) !== null;) await to.write(buffer.subarray(0, count));
}

async function relay(accepted: Deno.Conn): Promise<void> {
  using client = accepted;
  using upstream = await Deno.connect({ ...address, port: Number(upstreamPort) });
  await Promise.any([copy(client, upstream), copy(upstream, client)]);
}

// The load generator ends its connections with a reset.
for await (const conn of listener) relay(conn).catch(() => {});
