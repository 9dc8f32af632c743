import { Buffer } from "node:buffer";
import { createRequire } from "node:module";

/** Node's binding of llhttp, an HTTP/1 parser that shares nothing with the proxy's. */
const { HTTPParser } = createRequire(import.meta.url)("_http_common");

/** A complete message. `target` is empty for a response, `status` 0 for a request. */
export interface Message {
  target: string;
  status: number;
  /** Fields of the head; the names are in lower case. */
  fields: [name: string, value: string][];
  body: string;
}

/** Parses the messages of a connection with llhttp in its strict mode. `refusal` is its error code, if it has stopped early. */
export function parseByLlhttp(
  bytes: Uint8Array,
  type: "REQUEST" | "RESPONSE",
): { messages: Message[]; refusal?: string } {
  const parser = new HTTPParser();
  parser.initialize(HTTPParser[type], {});
  const messages: Message[] = [];
  let message: Message;
  parser[HTTPParser.kOnHeaders] = () => {}; // trailers
  parser[HTTPParser.kOnHeadersComplete] = (
    ...[, , texts = [], , target = "", status = 0]: [0, 0, string[], 0, string, number]
  ) => {
    const fields = texts.flatMap((name, i): Message["fields"] =>
      i % 2 === 0 ? [[name.toLowerCase(), texts[i + 1]]] : []
    );
    message = { target, status, fields, body: "" };
    return 0;
  };
  parser[HTTPParser.kOnBody] = (part: Uint8Array) =>
    void (message.body += Buffer.from(part).toString("latin1"));
  parser[HTTPParser.kOnMessageComplete] = () => void messages.push(message);
  const result = parser.execute(Buffer.from(bytes));
  if (!(result instanceof Error)) parser.finish();
  parser.close();
  return { messages, refusal: result instanceof Error ? (result as NodeJS.ErrnoException).code : undefined };
}
