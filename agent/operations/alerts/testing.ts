import type { Payload } from "./webhook.ts";

/** An HTTP server that collects webhook messages. Set `status` to an error code to make it reject them. */
export class Receiver implements AsyncDisposable {
  readonly messages: Payload[] = [];
  status = 200;
  /** Returns the status for a message in place of {@linkcode status}, if the message is to be rejected. */
  rejects: (payload: Payload) => number | undefined = () => undefined;
  readonly #server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, async (request) => {
    const payload = await request.json();
    const isValid = request.method === "POST" && request.headers.get("content-type") === "application/json" &&
      payload.text;
    const status = isValid ? this.rejects(payload) ?? this.status : 400;
    if (status === 200) this.messages.push(payload);
    return new Response("ok", { status });
  });
  readonly url = `http://127.0.0.1:${this.#server.addr.port}/hook/s3cret`;

  /** The alerts received so far, each as `STATE TOPIC SUBJECT`. */
  get alerts(): string[] {
    return this.messages.flatMap(({ alerts }) =>
      alerts.map(({ state, topic, subject }) => `${state} ${topic} ${subject}`)
    );
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#server.shutdown();
  }
}
