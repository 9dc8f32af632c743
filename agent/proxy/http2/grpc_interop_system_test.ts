import assert from "node:assert/strict";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { local, TestNode } from "../hop/test_node.ts";
import type { Upstream } from "../types.ts";

/** The official test cases that the client and the server of Debian's ruby-grpc 1.51 agree on. */
const CASES = [
  ...["empty_unary", "large_unary", "client_streaming", "server_streaming", "ping_pong", "empty_stream"],
  ...["timeout_on_sleeping_server", "cancel_after_begin", "cancel_after_first_response"],
  ...["unimplemented_method", "unimplemented_service", "status_code_and_message", "custom_metadata"],
];

/** Runs the test cases in one process, which is faster than the client's own command line. */
const CLIENT = `
load "#{Gem::Specification.find_by_name("grpc").gem_dir}/src/ruby/pb/test/client.rb"
host, port, secure, *cases = ARGV
cases.each do |name|
  options = Args.new(nil, host, secure == "true" ? "foo.test.google.fr" : "", nil, port, secure == "true", name, true)
  NamedTests.new(create_stub(options), options).method(name).call
  puts "passed #{name}"
end`;
const SERVER = `load "#{Gem::Specification.find_by_name("grpc").gem_dir}/src/ruby/pb/test/server.rb"`;
const TEST_DATA = `puts "#{Gem::Specification.find_by_name("grpc").gem_dir}/src/ruby/spec/testdata"`;

function ruby(script: string, ...args: string[]): Deno.Command {
  const env = { PATH: Deno.env.get("PATH") ?? "", GRPC_VERBOSITY: "ERROR" };
  const options = { clearEnv: true, env, stdin: "null", stdout: "piped", stderr: "piped" } as const;
  return new Deno.Command("ruby", { ...options, args: ["-e", script, "--", ...args] });
}

/** Starts the server of the test cases. */
async function startServer() {
  const port = freePort();
  const child = ruby(SERVER, "--port", String(port)).spawn();
  const output = child.output();
  const server = {
    port,
    async [Symbol.asyncDispose]() {
      child.kill("SIGKILL");
      await output;
    },
  };
  await until("the gRPC server listens", async () => {
    try {
      (await Deno.connect({ port })).close();
      return true;
    } catch (error) {
      if (error instanceof Deno.errors.ConnectionRefused) return false;
      throw error;
    }
  });
  return server;
}

async function serve(node: TestNode, upstream: Upstream): Promise<void> {
  const domains = ["127.0.0.1", "127.0.0.2", "foo.test.google.fr"];
  assert.deepEqual(await node.proxy.apply([{ ...node.route(upstream), domains, isHttp2: true }]), []);
}

async function pass(address: string, port: number, isSecure: boolean): Promise<void> {
  const { stdout, stderr } = await ruby(CLIENT, address, String(port), String(isSecure), ...CASES).output();
  const text = new TextDecoder().decode(stdout);
  const passed = [...text.matchAll(/^passed (\w+)$/gm)].map(([, name]) => name);
  assert.deepEqual(passed, CASES, text.slice(-2000) + new TextDecoder().decode(stderr).slice(-2000));
}

Deno.test("the official gRPC client reaches a workload on its node, and with TLS on another", async () => {
  await using server = await startServer();
  const data = new TextDecoder().decode((await ruby(TEST_DATA).output()).stdout).trim();
  const tls = { certFile: `${data}/server1.pem`, keyFile: `${data}/server1.key` };
  await using near = await TestNode.open({ node: "near", address: "127.0.0.1" });
  await using far = await TestNode.open({ node: "far", address: "127.0.0.2", port: near.port, tls });
  await serve(near, local(server));
  await serve(far, near.asUpstream());
  await Promise.all([pass("127.0.0.1", near.port, false), pass("127.0.0.2", far.port, true)]);
  assert.ok((await near.proxy.stats()).hops.received > 0);
});
