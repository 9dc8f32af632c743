import { useState } from "preact/hooks";
import { logIn } from "../api.ts";

/** Login page with a field for the API token. `reason` is shown as the initial error, for example that a login link has expired. */
export function Login({ onLogin, reason }: { onLogin: () => void; reason: string }) {
  const [problem, setProblem] = useState(reason);
  const [isBusy, setBusy] = useState(false);
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const { token } = event.currentTarget as HTMLFormElement & { token: HTMLInputElement };
    setBusy(true);
    try {
      await logIn(token.value.trim());
      onLogin();
    } catch (error) {
      setProblem((error as Error).message);
      setBusy(false);
    }
  };
  return (
    <main class="login">
      <form onSubmit={submit}>
        <img src="/dashboard.svg" alt="" width="48" height="48" />
        <h1>Hypercore</h1>
        <label for="token">API token</label>
        <input id="token" name="token" type="password" autocomplete="current-password" required autofocus />
        {problem !== "" && <p class="problem" role="alert">{problem}</p>}
        <button type="submit" class="primary" disabled={isBusy}>Log in</button>
        <p class="hint">
          <code>hypercore dashboard</code> prints a link that logs you in.
        </p>
      </form>
    </main>
  );
}
