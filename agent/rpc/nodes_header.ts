/**
 * Header in which an API response lists the nodes that a client can fail over to, beginning with the node
 * that responds. The agent sends it only if the request has a header of this name.
 */
export const NODES_HEADER = "hypercore-nodes";
/** Maximum number of nodes in {@linkcode NODES_HEADER}. */
export const MAX_API_NODES = 16;

/** A node whose API accepts TLS connections from other machines. */
export interface ApiNode {
  name: string;
  /** `host:port` of the API. */
  address: string;
  /** A host name or IP address that the operator's certificate is valid for. Absent for a self-signed one. */
  certificateName?: string;
}

/** Encodes nodes for {@linkcode NODES_HEADER}. */
export function encodeNodes(nodes: readonly ApiNode[]): string {
  return encodeURIComponent(JSON.stringify(nodes));
}

/** Returns the well-formed nodes of a decoded list, up to {@linkcode MAX_API_NODES}. */
export function validNodes(list: unknown): ApiNode[] {
  const isValid = (node: Partial<ApiNode> | null): boolean =>
    typeof node?.name === "string" && typeof (node.certificateName ?? "") === "string" &&
    typeof node.address === "string" && /^[\w.:[\]-]+$/.test(node.address) &&
    URL.canParse(`https://${node.address}`);
  return Array.isArray(list) ? list.filter(isValid).slice(0, MAX_API_NODES) : [];
}
