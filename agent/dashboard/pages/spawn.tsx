import { ActionButton } from "../components/action.tsx";
import { api } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { formatBytes } from "../format.ts";

/** Button that opens a form to start a workload from an image. */
export function SpawnButton({ cluster }: { cluster: Cluster }) {
  const nodes = cluster.nodes.values().filter(({ status, cordoned }) => status === "live" && !cordoned)
    .toArray();
  return (
    <ActionButton label="Run an image" icon="plus" isPrimary title="Run an image" confirm="Run" run={spawn}>
      <label>
        Image <input name="image" required placeholder="nginx:1.27" autofocus autocomplete="off" />
      </label>
      <label>
        Name <input name="name" placeholder="web" autocomplete="off" />
      </label>
      <div class="pair">
        <label>
          Port of the nodes <input name="hostPort" type="number" min="1" max="65535" placeholder="80" />
        </label>
        <label>
          Port in the container <input name="port" type="number" min="1" max="65535" placeholder="80" />
        </label>
      </div>
      <div class="pair">
        <label>
          vCPUs <input name="cores" type="number" min="1" value="1" required />
        </label>
        <label>
          Memory, MiB <input name="memory" type="number" min="4" value="512" required />
        </label>
      </div>
      <label>
        Node
        <select name="node">
          <option value="">the best one</option>
          {nodes.map(({ id, name }) => <option key={id} value={id}>{name}</option>)}
        </select>
      </label>
      <p class="hint">
        <code>hypercore spawn --help</code> has many more options.
      </p>
    </ActionButton>
  );
}

async function spawn(
  form: FormData,
  { report, signal }: { report: (step: string) => void; signal: AbortSignal },
): Promise<string> {
  const text = (name: string) => String(form.get(name) ?? "").trim();
  const [hostPort, port] = [Number(text("hostPort")), Number(text("port"))];
  if ((hostPort === 0) !== (port === 0)) throw new Error("Cannot run it: give both ports or none");
  const request = {
    imageRef: text("image"),
    name: text("name"),
    cores: Number(text("cores")),
    memory: Number(text("memory")),
    node: text("node"),
    ports: hostPort === 0 ? {} : { [hostPort]: port },
  };
  for await (const { event } of api.workloads.spawn(request, { signal })) {
    if (event.case === "step") report(event.value);
    if (event.case === "pull") {
      const { status, bytes, totalBytes } = event.value;
      report(`${status} ${formatBytes(bytes)} of ${formatBytes(totalBytes)}`);
    }
    if (event.case === "result") return `${request.name || event.value.id} runs on ${event.value.node}`;
  }
  throw new Error("The agent ended the call early");
}
