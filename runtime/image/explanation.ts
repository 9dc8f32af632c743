import { isObject } from "../lib/json.ts";
import { excerpt } from "../lib/text.ts";
import { boundedBytes, decoded } from "./body.ts";

/** Maximum size of an error response that is searched for an explanation, in bytes. */
const MAX_ERROR_BYTES = 64 << 10;
/** Maximum length of a server's explanation in an error. A longer one is cut. */
export const MAX_EXPLANATION_LENGTH = 400;

/**
 * Returns the server's own explanation of an error response, as the end of a message. Returns "" if there is
 * none. Reads the `errors` of the distribution spec ("Error Codes"), and the `details` or `message` that token
 * services send. The text is untrusted, so it is shortened and loses its invisible characters.
 */
export async function explanationOf(response: Response): Promise<string> {
  let body: unknown;
  try {
    const bytes = await boundedBytes(response, MAX_ERROR_BYTES, "the error");
    const coding = response.headers.get("content-encoding");
    body = JSON.parse(new TextDecoder().decode(decoded(bytes, { coding, maxBytes: MAX_ERROR_BYTES })));
  } catch {
    // The body is a web page, too large or cut off. The status alone then describes the error.
    return "";
  }
  if (!isObject(body)) return "";
  const messages = Array.isArray(body.errors)
    ? body.errors.filter(isObject).map(({ message }) => message)
    : [body.details ?? body.message];
  const text = [...new Set(messages.filter((message) => typeof message === "string"))].join("; ")
    .replace(/[\s\p{Cf}]+/gu, " ").trim();
  if (text === "") return "";
  const ellipsis = text.length > MAX_EXPLANATION_LENGTH ? "…" : "";
  return `, with the message "${excerpt(text, MAX_EXPLANATION_LENGTH).toWellFormed()}${ellipsis}"`;
}
