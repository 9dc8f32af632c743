/**
 * Replaces the content of a small file in place, or creates it with mode 0600. Unlike a truncation or a new file, this needs no free
 * space on most file systems. It is neither atomic nor synced.
 */
export async function overwriteFile(path: string, text: string): Promise<void> {
  const bytes = new TextEncoder().encode(text);
  using file = await Deno.open(path, { write: true, create: true, mode: 0o600 });
  for (let rest = bytes; rest.length > 0;) rest = rest.subarray(await file.write(rest));
  await file.truncate(bytes.length);
}
