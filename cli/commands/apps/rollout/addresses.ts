import type { RolloutOutcome } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { isLoopback } from "../../../../runtime/lib/hosts.ts";
import type { Api } from "../../../client/mod.ts";
import type { Io } from "../../../io.ts";

/** Matches `[SCHEME://]HOST[REST]`, and captures these parts. */
const ADDRESS = /^(\w+:\/\/|)(\[[^\]]*\]|[^:/]*)(.*)$/;

/**
 * Returns a line for each address of an application, as this user reaches it. A node knows only its address in the cluster, which may be
 * a private one, so the host by which the user has come takes its place. A name that no DNS has is given as a command of curl.
 */
export function addressLines(
  { urls, nodeHost, unregisteredDomain }: Pick<RolloutOutcome, "urls" | "nodeHost" | "unregisteredDomain">,
  { api, io }: { api: Pick<Api, "address">; io: Pick<Io, "env"> },
): string[] {
  const [, scheme, apiHost] = ADDRESS.exec(api.address.replace(/(?<=^ssh:\/\/).*@/, ""))!;
  const isOnNode = scheme === "" && isOwnMachine(apiHost);
  // The third word is the address of the server.
  const sshServer = io.env("SSH_CONNECTION")?.split(" ").at(2)?.replace(/.*:.*/, "[$&]");
  // A name without a dot may be an alias that only ssh knows.
  const remoteHost = scheme === "" || apiHost.includes(".") ? apiHost : undefined;
  const host = (isOnNode ? sshServer : remoteHost) ?? nodeHost;
  return urls.map((url) => {
    const [, scheme, name, rest] = ADDRESS.exec(url)!;
    if (name === nodeHost) return `${scheme}${host}${rest}`;
    if (isOwnMachine(name)) return `${url} (only on a node)`;
    const isUnregistered = unregisteredDomain !== "" && name.endsWith(`.${unregisteredDomain}`);
    return isUnregistered ? `curl --connect-to ::${host}: ${url}` : url;
  });
}

function isOwnMachine(host: string): boolean {
  return !host.endsWith(".localhost") && isLoopback(host.replace(/^\[|\]$/g, ""));
}
