const GUIDE = new URL("../../../docs/reference/proofs.md", import.meta.url).pathname;

/** Runs the verification script of docs/reference/proofs.md on an exported file. */
export async function verifyByHand(text: string | Uint8Array): Promise<{ code: number; out: string }> {
  const script = /^## Verify with standard tools$[\s\S]*?^```sh\n([\s\S]*?)^```$/m.exec(
    await Deno.readTextFile(GUIDE),
  )![1];
  const dir = await Deno.makeTempDir();
  try {
    await Deno.writeFile(
      `${dir}/proofs.jsonl`,
      typeof text === "string" ? new TextEncoder().encode(text) : text,
    );
    const { code, stdout, stderr } = await new Deno.Command("/bin/sh", {
      args: ["-c", script, "check", `${dir}/proofs.jsonl`],
    }).output();
    return { code, out: new TextDecoder().decode(stdout) + new TextDecoder().decode(stderr) };
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}
