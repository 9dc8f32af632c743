/**
 * Name of the local storage entry with the session key. Unlike cookies, local storage is not shared with other ports of the host.
 */
const KEY = "hypercore-session";

/** Returns the session key, which is sent in a header of every request; undefined without a session. */
export function sessionKey(): string | undefined {
  return localStorage.getItem(KEY) ?? undefined;
}

/** Logs in with an API token or a one-time code. If the login fails, throws an Error with the agent's reason. */
export async function logIn(token: string): Promise<void> {
  const headers = { authorization: `Bearer ${token}`, "hypercore-session": sessionKey() ?? "" };
  const response = await fetch("/login", { method: "POST", headers });
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.error);
  localStorage.setItem(KEY, answer.key);
}

/** Logs in with the one-time code in the URL, if there is one. Returns the reason if the login fails, otherwise an empty string. */
export async function logInByLink(): Promise<string> {
  const code = /^#login=([\w-]+)$/.exec(location.hash)?.[1];
  if (code === undefined) return "";
  history.replaceState(null, "", "#/");
  try {
    await logIn(code);
    return "";
  } catch {
    return "This link has expired or was used before.";
  }
}

/** Ends the session, in this browser and on the agent. */
export async function logOut(): Promise<void> {
  const headers = { "hypercore-session": sessionKey() ?? "" };
  localStorage.removeItem(KEY);
  await fetch("/logout", { method: "POST", headers });
}
