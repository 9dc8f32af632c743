import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { StubWorker } from "../testing/stub_worker.ts";
import { ANN, basic, BOB } from "../testing/users.ts";
import { MAX_REMEMBERED, MAX_WAITING_CHECKS, PasswordChecks } from "./password_checks.ts";
import { checkUser, verifyPassword } from "./password_hash.ts";
import { PasswordThread } from "./password_thread.ts";

const from = (client: string, users = [ANN, BOB]) => ({ users, poolUser: { client, workload: "app" } });

Deno.test("hashes of htpasswd and openssl are verified, and others are refused", async () => {
  const hashes = [
    "$2y$05$PLlI/O6uSa1tH55uxDy9oe4wV2fDop1.vYawjrw1fUUdRfdQnpQ4O",
    "$apr1$3cTJq5b0$ovLfuT3PEfXnw4.R0Voil0",
    "$1$42krOJwm$T7bdWRDo8HGWW9m4pIDrQ1",
    "{SHA}ZkxS2Je6FZu5P6uZAbmN36YHnJI=",
  ];
  for (const hash of hashes) {
    checkUser(`ann:${hash}`);
    assert(await verifyPassword("ses\xc3\xa4me:1", hash), hash);
    for (const wrong of ["", "sesame:1", hash]) assert(!await verifyPassword(wrong, hash), hash);
  }
  for (const line of ["ann", "ann:", "ann:sesame", `:${hashes[1]}`, "ann:$apr1$"]) {
    assert.throws(() => checkUser(line), /a user is NAME:HASH/);
  }
  assert.throws(() => checkUser(ANN.replace("$04$", "$15$")), /cost of bcrypt must be 4 to 14/);
});

Deno.test("a password is verified once, and only for its user and hash", async () => {
  let checks = 0;
  const passwords = new PasswordChecks((password, hash) => (checks++, verifyPassword(password, hash)));
  const accepts = (field: string, users?: string[]) => passwords.accepts(field, from("192.0.2.1", users));
  const right = basic("ann:sesame");
  assert.deepEqual(
    [await Promise.all([accepts(right), accepts(right)]), await accepts(right), checks],
    [[true, true], true, 1],
  );
  for (const wrong of ["ann:builder", "bob:sesame", "eve:sesame", "eve:sesame", ":sesame"]) {
    assert(!await accepts(basic(wrong)), wrong);
  }
  assert(!await accepts(right, [BOB.replace("bob", "ann")]), "the password was changed");
  assert.equal(checks, 7);
  for (
    const field of [
      "",
      "Basic",
      "Basic =",
      "Basic a",
      "Bearer x",
      basic("ann"),
      `${right},${right}`,
      basic(`ann:${"x".repeat(800)}`),
    ]
  ) {
    assert(!await accepts(field), field);
  }
  assert.equal(checks, 7);
});

Deno.test("a client that guesses delays another by one check, and is refused beyond the limit", async () => {
  const order: string[] = [];
  const passwords = new PasswordChecks((password) =>
    Promise.resolve(order.push(password) > 0 && password === "right")
  );
  const guesses = Array.from(
    { length: MAX_WAITING_CHECKS + 1 },
    (_, i) => passwords.accepts(basic(`ann:${i}`), from(`2001:db8::${i}`)).catch(({ status }) => status),
  );
  assert(await passwords.accepts(basic("ann:right"), from("192.0.2.1")));
  assert.deepEqual(order.slice(0, 2), ["0", "right"]);
  assert.deepEqual((await Promise.all(guesses)).filter(Boolean), [429, 429]);
});

Deno.test("a thread that throws or hangs fails its check, and is replaced", async () => {
  using time = new FakeTime();
  const workers = [new Error("bad hash"), undefined, true].map((result) => new StubWorker(() => result));
  let started = 0;
  using thread = new PasswordThread({ createWorker: () => fake<Worker>(workers[started++]), log: silentLog });
  const checks = Promise.all(workers.map(() => thread.verify("sesame", "hash")));
  await time.tick(120_000);
  assert.deepEqual(await checks, [undefined, undefined, true]);
  assert.deepEqual(workers.map(({ isTerminated }) => isTerminated), [true, true, false]);
});

Deno.test("a failed check admits nobody, and the oldest password is forgotten at the limit", async () => {
  const failing = new PasswordChecks(() => Promise.resolve(undefined));
  await assert.rejects(failing.accepts(basic("ann:sesame"), from("192.0.2.1")), { status: 503 });
  let checks = 0;
  const passwords = new PasswordChecks(() => Promise.resolve(++checks > 0));
  for (const i of [...Array(MAX_REMEMBERED + 1).keys(), 1, 0]) {
    await passwords.accepts(basic(`ann:${i}`), from("192.0.2.1"));
  }
  assert.equal(checks, MAX_REMEMBERED + 2);
});
