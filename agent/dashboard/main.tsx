import { render } from "preact";
import { App } from "./mod.tsx";
import { Connection } from "./connection.ts";
import { logInByLink } from "./session.ts";

const problem = await logInByLink();
render(<App connection={new Connection()} problem={problem} />, document.getElementById("app")!);
