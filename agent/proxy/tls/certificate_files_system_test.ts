import assert from "node:assert/strict";
import { savedForms } from "../../../runtime/lib/text_files/testing.ts";
import { CertificateFiles } from "./certificate_files.ts";
import { writeCertificate } from "../testing/certificate.ts";

const POLL_MS = 5;

Deno.test("reads of the certificate files never overlap", async () => {
  const dir = await Deno.makeTempDir();
  await using undo = new AsyncDisposableStack();
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  const { certFile, keyFile } = await writeCertificate(dir, "first");
  const changed = Promise.withResolvers<string>();
  const refused: string[] = [];
  using _files = await CertificateFiles.open({
    certFile,
    keyFile,
    pollMs: POLL_MS,
    onChange: ({ cert }) => changed.resolve(cert),
    onRefused: ({ message }) => refused.push(message),
  });
  // Reading a pipe blocks until something is written to it.
  await new Deno.Command("mkfifo", { args: [`${dir}/pipe`] }).output();
  await Deno.rename(`${dir}/pipe`, certFile);
  for (let look = 0; look < 5; look++) await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  const pipe = await Deno.open(certFile, { write: true });
  await writeCertificate(dir, "second");
  const second = await Deno.readFile(certFile);
  await pipe.write(second);
  pipe.close();
  assert.equal(await changed.promise, new TextDecoder().decode(second));
  assert.deepEqual(refused, []);
});

Deno.test("a new certificate is checked again if the check has failed for a temporary reason", async () => {
  const dir = await Deno.makeTempDir();
  await using undo = new AsyncDisposableStack();
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  const files = await writeCertificate(dir, "first");
  const refused = Promise.withResolvers<string>(), changed = Promise.withResolvers<void>();
  using _files = await CertificateFiles.open({
    ...files,
    pollMs: POLL_MS,
    onChange: () => changed.resolve(),
    onRefused: ({ message }) => refused.resolve(message),
  });
  const { listenTls } = Deno;
  undo.defer(() => void (Deno.listenTls = listenTls));
  Deno.listenTls = () => {
    throw new Error("too many open files");
  };
  await writeCertificate(dir, "second");
  assert.match(await refused.promise, /too many open files/);
  Deno.listenTls = listenTls;
  await changed.promise;
});

Deno.test("a certificate and its key are read however they are saved", async () => {
  const dir = await Deno.makeTempDir();
  await using undo = new AsyncDisposableStack();
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  const { certFile, keyFile } = await writeCertificate(dir, "first");
  const pair = { cert: await Deno.readTextFile(certFile), key: await Deno.readTextFile(keyFile) };
  for (const [index, [form, content]] of savedForms(pair.cert).entries()) {
    await Deno.writeFile(certFile, content);
    await Deno.writeFile(keyFile, savedForms(pair.key)[index][1]);
    using files = await CertificateFiles.open({
      certFile,
      keyFile,
      pollMs: POLL_MS,
      onChange() {},
      onRefused() {},
    });
    assert.deepEqual(files.pair, pair, form);
  }
});
