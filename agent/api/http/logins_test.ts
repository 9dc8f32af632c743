import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { type AuthHeaders, bearerOf } from "../guard.ts";
import {
  BrowserSessions,
  LoginCodes,
  MAX_BROWSER_SESSIONS,
  MAX_CODE_MS,
  MAX_CODES,
  MAX_SESSION_MS,
  SessionList,
  SESSIONS_FILE,
} from "./logins.ts";

const ANN = { client: "ann", host: "127.0.0.1:8001", isSecure: false };

/** Opens a session. Returns the headers of its requests. */
async function logIn(sessions: BrowserSessions, client = "ann"): Promise<AuthHeaders> {
  const { cookie, key } = await sessions.open(`token of ${client}`, { ...ANN, client });
  return { host: ANN.host, cookie: cookie.split(";")[0], sessionKey: key } as AuthHeaders;
}

Deno.test("a session needs its cookie, its key, its port and its agent, and ends", async () => {
  let nowMs = 1_000;
  const list = new SessionList();
  const sessions = new BrowserSessions("secret of the agent", list, () => nowMs);
  const { host } = ANN;
  const { cookie, key } = await sessions.open("the token", ANN);
  assert.match(cookie, /^hypercore-8001=[0-9a-f]+; Max-Age=86400; Path=\/; HttpOnly; SameSite=Strict$/);
  assert.match((await sessions.open("t", { ...ANN, isSecure: true })).cookie, /; Secure$/);
  assert.match(await sessions.close("", ANN), /^hypercore-8001=; Max-Age=0; /);

  const value = cookie.split(";")[0];
  const good = { host, cookie: `other=1; ${value}`, sessionKey: key } as AuthHeaders;
  assert.equal(sessions.tokenOf(good), "the token");
  const second = await sessions.open("another", ANN);
  const wrong: Partial<AuthHeaders>[] = [
    { sessionKey: undefined },
    { sessionKey: second.key },
    { cookie: undefined },
    { cookie: second.cookie },
    { cookie: value.slice(0, -2) },
    { cookie: "hypercore-8001=00" },
    { cookie: "hypercore-8001=x" },
    { host: "127.0.0.1:8002" },
  ];
  for (const auth of wrong) assert.equal(sessions.tokenOf({ ...good, ...auth }), undefined);
  assert.equal(new BrowserSessions("another secret", list, () => nowMs).tokenOf(good), undefined);
  nowMs += MAX_SESSION_MS;
  assert.equal(sessions.tokenOf(good), undefined);
});

Deno.test("a closed session stays closed after a restart, also if its file cannot be written", async () => {
  const dir = await Deno.makeTempDir();
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const start = async () => new BrowserSessions("secret", await SessionList.open(dir, silentLog));
  const first = await start();
  const logins = [await logIn(first), await logIn(first), await logIn(first)];
  const valid = (sessions: BrowserSessions) => logins.map((auth) => sessions.tokenOf(auth) !== undefined);
  assert.deepEqual(valid(await start()), [true, true, true]);
  assert(!Deno.readTextFileSync(`${dir}/${SESSIONS_FILE}`).includes(logins[0].sessionKey!));
  await first.close(logins[0].sessionKey!, ANN);
  assert.deepEqual([valid(first), valid(await start())], [[false, true, true], [false, true, true]]);

  const { writeFile } = Deno;
  Deno.writeFile = () => Promise.reject(new Error("No space left on device"));
  await first.close(logins[1].sessionKey!, ANN).finally(() => Deno.writeFile = writeFile);
  assert.deepEqual([valid(first), valid(await start())], [[false, false, true], [false, false, false]]);
});

Deno.test("rule 8: a token with many sessions ends only its own", async () => {
  const sessions = new BrowserSessions("secret", new SessionList());
  const ann = await logIn(sessions);
  const own = [];
  for (let i = 0; i <= MAX_BROWSER_SESSIONS; i++) own.push(await logIn(sessions, "eve"));
  assert.deepEqual([ann, own[0], own[1]].map(sessions.tokenOf), ["token of ann", undefined, "token of eve"]);
});

Deno.test("rule 8: login codes are valid once, for a limited time, and limited in number", () => {
  let nowMs = 0;
  const codes = new LoginCodes(() => nowMs);
  const redeemed = (code: string) => {
    const auth = { authorization: `Bearer ${code}` } as AuthHeaders;
    return bearerOf(codes.redeem(auth));
  };
  const code = codes.create("token", "ann");
  assert.equal(redeemed(code), "token");
  assert.equal(redeemed(code), code);
  assert.equal(redeemed("another-token"), "another-token");
  const late = codes.create("token", "ann");
  nowMs += MAX_CODE_MS;
  assert.equal(redeemed(late), late);
  const other = codes.create("other", "bob");
  const all = Array.from({ length: MAX_CODES + 1 }, () => codes.create("token", "ann"));
  assert.equal(redeemed(all[0]), all[0]);
  assert.equal(redeemed(all[1]), "token");
  assert.equal(redeemed(other), "other");
});
