import assert from "node:assert/strict";
import { freePort } from "../../support/free_port.ts";
import { until } from "../../support/until.ts";
import { pem } from "../../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../../agent/cluster/peer/make_certificate.ts";
import { renewalId } from "../../../agent/network/certificates/acme/renewal_id.ts";
import { renewalTime } from "../../../agent/network/certificates/renewal_time.ts";
import { Lab, type RemoteAuthority } from "../../../agent/network/certificates/testing/lab.ts";

/** Certificate authority with renewal information, which tools/later-pebble.sh downloads. */
const PEBBLE = new URL("../../../.tools/pebble/trixie/pebble", import.meta.url).pathname;
const HOST = "127.0.0.1";
const DAY_MS = 86_400_000;
const MINUTE_MS = 60_000;
const LIFETIME_SECONDS = 90 * DAY_MS / 1000;

/** Pebble, which accepts all domains without validating them. */
class RealAuthority implements RemoteAuthority, AsyncDisposable {
  /** Values of `replaces` in the authority's responses to new orders. */
  readonly replaced: (string | undefined)[] = [];

  private constructor(
    readonly directory: string,
    private readonly client: Deno.HttpClient,
    private readonly undo: AsyncDisposableStack,
  ) {}

  static async start(): Promise<RealAuthority> {
    await using undo = new AsyncDisposableStack();
    const dir = await Deno.makeTempDir({ prefix: "hc-pebble-" });
    undo.defer(() => Deno.remove(dir, { recursive: true }));
    const key = makeKey();
    const [notBefore, notAfter] = [-DAY_MS, DAY_MS].map((ms) => new Date(Date.now() + ms));
    const cert = pem("CERTIFICATE", makeCertificate({ key, names: [HOST], notBefore, notAfter }));
    await Deno.writeTextFile(`${dir}/cert.pem`, cert);
    await Deno.writeTextFile(`${dir}/key.pem`, pem("PRIVATE KEY", key));
    const port = freePort();
    const pebble = {
      listenAddress: `${HOST}:${port}`,
      certificate: `${dir}/cert.pem`,
      privateKey: `${dir}/key.pem`,
      certificateValidityPeriod: LIFETIME_SECONDS,
    };
    await Deno.writeTextFile(`${dir}/pebble.json`, JSON.stringify({ pebble }));
    const child = new Deno.Command(PEBBLE, {
      args: ["-config", `${dir}/pebble.json`],
      env: { PEBBLE_VA_ALWAYS_VALID: "1", PEBBLE_VA_NOSLEEP: "1" },
      stdout: "null",
      stderr: "null",
    }).spawn();
    undo.defer(async () => {
      child.kill("SIGKILL");
      await child.status;
    });
    const client = undo.use(Deno.createHttpClient({ caCerts: [cert] }));
    const directory = `https://${HOST}:${port}/dir`;
    await until("pebble answers", () =>
      fetch(directory, { client }).then(async (response) => {
        await response.body?.cancel();
        return response.ok;
      }, () => false));
    return new RealAuthority(directory, client, undo.move());
  }

  async fetch(url: string, init: RequestInit): Promise<Response> {
    const response = await fetch(url, { ...init, client: this.client });
    if (url.endsWith("/order-plz") && response.ok) {
      this.replaced.push((await response.clone().json()).replaces);
    }
    return response;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.undo.disposeAsync();
  }
}

Deno.test({
  name: "a real authority's renewal time is followed, and its orders say what they replace",
  ignore: !await Deno.stat(PEBBLE).then(() => true, () => false),
  async fn() {
    await using authority = await RealAuthority.start();
    const lab = await Lab.start(1, {}, authority);
    const [{ orders, records }] = lab.nodes;
    lab.nowMs = Date.now();
    await lab.settle();
    const first = records.certificate("a.test")!;
    await until("the renewal time is known", () => orders.renewsAtMs("a.test") !== renewalTime(first));
    const renewsAtMs = Math.ceil(orders.renewsAtMs("a.test"));

    await lab.after(renewsAtMs - MINUTE_MS - lab.nowMs);
    assert.equal(records.certificate("a.test"), first);
    await lab.after(2 * MINUTE_MS);
    await until("it is renewed", () => records.certificate("a.test")!.chain !== first.chain);
    assert.deepEqual(authority.replaced, [undefined, renewalId(first.chain)]);
  },
});
