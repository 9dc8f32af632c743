import assert from "node:assert/strict";
import { savedForms } from "../lib/text_files/testing.ts";
import { dockerConfigCredentials } from "./auth.ts";
import { readCertificates } from "./certificates.ts";

Deno.test("a node's login and a registry's certificate are read however they are saved", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
  for (const [form, content] of savedForms(pem)) {
    await Deno.writeFile(`${dir}/ca.crt`, content);
    assert.deepEqual(await readCertificates(dir), { authorities: [pem] }, form);
  }
  for (const [form, content] of savedForms(`{"auths":\n{"a.test": {"auth": "${btoa("ann:word")}"}}}\n`)) {
    await Deno.writeFile(`${dir}/config.json`, content);
    const login = await dockerConfigCredentials(`${dir}/config.json`)("a.test", new AbortController().signal);
    assert.deepEqual(login, { ...login, username: "ann", password: "word" }, form);
  }
});
