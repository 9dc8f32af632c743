/** What a container has received and sent over one link. A counter restarts at zero if another program removes it. */
export interface LinkTraffic {
  /** Id of the container. */
  id: string;
  /** Identifies the link. A container keeps it across restarts, unless it gets a new network. */
  link: string;
  networkInBytes: number;
  networkOutBytes: number;
  /** The part that came from the internet, or from clients of the proxy and of published ports. */
  externalInBytes: number;
  externalOutBytes: number;
}
