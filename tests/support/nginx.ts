import { debianLayer } from "./debian_layer.ts";
import { busyboxImage, type TestImage } from "./images.ts";

/** Returns an image with Debian's nginx, which serves its default page on port 80. */
export async function nginxImage(): Promise<TestImage> {
  const config = "user app; pid /tmp/pid; error_log stderr; events {}\n" +
    "http { access_log off; server { listen 80; root /usr/share/nginx/html; } }\n";
  return busyboxImage({
    layers: [await debianLayer({ programs: ["/usr/sbin/nginx"], files: ["/usr/share/nginx/html"] }), {
      "etc/nginx": { dir: true },
      "etc/nginx/nginx.conf": { content: config },
      "var": { dir: true },
      "var/lib": { dir: true },
      "var/lib/nginx": { dir: true },
    }],
    config: {
      Cmd: ["/usr/sbin/nginx", "-g", "daemon off;"],
      Env: ["PATH=/usr/sbin:/bin"],
      StopSignal: "SIGQUIT",
    },
  });
}
