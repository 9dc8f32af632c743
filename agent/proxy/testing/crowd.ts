// Sends requests for the workload `app`, each on a separate connection, and prints how many got status 200.
// Arguments: the port and the number of requests.
import { RawConnection } from "./support.ts";

const [port, count] = Deno.args.map(Number), answers: Promise<string>[] = [];
for (let i = 0; i < count; i++) {
  const client = await RawConnection.open(port);
  const start = new Uint8Array("HTTP/1.1 200".length);
  await client.send(`POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 1000\r\n\r\n${"x".repeat(1000)}`);
  answers.push(client.conn.read(start).then(() => new TextDecoder().decode(start)));
}
console.log(String((await Promise.all(answers)).filter((text) => text.endsWith("200")).length));
