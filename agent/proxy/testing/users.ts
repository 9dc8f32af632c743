/** Lines that `htpasswd` has written, with the passwords `sesame` and `builder`. */
export const ANN = "ann:$2y$04$YoQthLNZp.SEIX2CJMqAKu0DUir9GdcCiBfi8cY8ldIu181CYLNqu";
export const BOB = "bob:{SHA}9SMYoF5RilWWASry7TjeaKwmpGg=";

/** Returns the Authorization field for `NAME:PASSWORD`. */
export function basic(credentials: string): string {
  return `Basic ${new TextEncoder().encode(credentials).toBase64()}`;
}
