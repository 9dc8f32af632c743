import { Buffer } from "node:buffer";

/** Returns a text with line feeds in each form in which editors and shells save it, by the form's name. */
export function savedForms(text: string): [string, Uint8Array][] {
  const windows = text.replaceAll("\n", "\r\n");
  return [
    ["UTF-8", Buffer.from(text)],
    ["UTF-8 with a mark", Buffer.from(`\uFEFF${windows}`)],
    ["UTF-16LE", Buffer.from(`\uFEFF${windows}`, "utf16le")],
    ["UTF-16BE", Buffer.from(`\uFEFF${text}`, "utf16le").swap16()],
    ["CR alone", Buffer.from(text.replaceAll("\n", "\r"))],
    ["no final line end", Buffer.from(text.trimEnd())],
  ];
}
