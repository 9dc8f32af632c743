import { packagesLayer } from "../../support/debian_layer.ts";
import type { TestDocker } from "../../support/docker.ts";
import {
  buildImage,
  buildIndex,
  busyboxImage,
  type TestImage,
  type TestIndex,
} from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { ADDRESS, UPLOADS, WEB_USER } from "../../e2e/site/machines.ts";

/** The folder of the image with plugins and uploads. */
export const CONTENT = "/var/lib/wordpress/wp-content";

/** A Compose file as its author wrote it for Docker. */
export const COMPOSE = `
services:
  wordpress:
    image: debian-wordpress:6
    restart: always
    ports: ["80:80"]
    environment: { DB_PASSWORD: example }
    volumes: ["${UPLOADS}:${CONTENT}/uploads"]
    depends_on: [db]
  db:
    image: debian-mariadb:10
    restart: always
    environment: { DB_PASSWORD: example }
    volumes: ["db:/var/lib/mysql"]
volumes:
  db:
`;

const APACHE_CONFIG = `ServerRoot /usr/lib/apache2
${
  ["mpm_prefork", "authz_core", "alias", "dir"].map((name) =>
    `LoadModule ${name}_module modules/mod_${name}.so`
  ).join("\n")
}
LoadModule php_module modules/libphp8.2.so
ServerName wordpress
Listen 80
User www-data
Group www-data
DefaultRuntimeDir /tmp
PidFile /tmp/apache.pid
ErrorLog /dev/stderr
DocumentRoot /usr/share/wordpress
DirectoryIndex index.php
Alias /wp-content ${CONTENT}
<Files *.php>
  SetHandler application/x-httpd-php
</Files>
`;

const PHP_CONFIG = [
  ...["mysqlnd", "mysqli", "ctype", "fileinfo", "iconv"].map((name) => `extension=${name}`),
  "zend_extension=opcache",
  "opcache.revalidate_freq=0",
  "display_errors=Off",
  "log_errors=On",
].join("\n");

/** Only a local site accepts application passwords without TLS. */
const WORDPRESS_CONFIG = `<?php
define('DB_HOST', 'db');
define('DB_PASSWORD', getenv('DB_PASSWORD'));
define('WP_HOME', 'http://${ADDRESS}');
define('WP_SITEURL', WP_HOME);
define('WP_ENVIRONMENT_TYPE', 'local');
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
`;

const START_MARIADB = `#!/bin/sh -e
options='--no-defaults --user=mysql --datadir=/var/lib/mysql --skip-name-resolve'
[ -d /var/lib/mysql/mysql ] || mariadb-install-db $options --skip-test-db
cat >/tmp/init.sql <<END
create database if not exists wordpress;
grant all on wordpress.* to wordpress identified by '$DB_PASSWORD';
END
exec mariadbd $options --socket=/tmp/mariadb.sock --pid-file=/tmp/mariadb.pid --init-file=/tmp/init.sql
`;

const INSTALL = `define('WP_INSTALLING', true);
$_SERVER['HTTP_HOST'] = '${ADDRESS}';
function wp_new_blog_notification() {}
require '/usr/share/wordpress/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
$id = wp_install('Site', 'author', 'author@example.com', false)['user_id'];
echo 'author:', WP_Application_Passwords::create_new_application_password($id, ['name' => 'test'])[0];`;

const ENV = ["PATH=/usr/sbin:/usr/bin:/bin"];

/** Returns MariaDB with the database and user `wordpress`, whose password is the variable `DB_PASSWORD`. */
export async function mariadbImage(): Promise<TestImage> {
  return busyboxImage({
    compression: "none",
    layers: [await packagesLayer("mariadb-server"), {
      ...accounts("mysql", 999),
      "bin/start": { content: START_MARIADB, mode: 0o755 },
    }],
    config: { Env: ENV, ExposedPorts: { "3306/tcp": {} }, Volumes: { "/var/lib/mysql": {} } },
  });
}

/** Returns the images of {@linkcode COMPOSE} by their names. Each is an index with a second entry, like a build with an attestation. */
export async function wordPressImages(): Promise<Record<string, TestIndex>> {
  const wordpress = busyboxImage({
    compression: "none",
    layers: [await packagesLayer("wordpress", "wordpress-theme-twentytwentythree"), {
      ...accounts("www-data", WEB_USER),
      "etc/apache2/apache2.conf": { content: APACHE_CONFIG },
      "etc/php/8.2/apache2/php.ini": { content: PHP_CONFIG },
      "etc/php/8.2/cli/php.ini": { content: PHP_CONFIG },
      "etc/wordpress/config-default.php": { content: WORDPRESS_CONFIG },
    }],
    config: {
      Env: ENV,
      Cmd: ["apache2", "-DFOREGROUND"],
      ExposedPorts: { "80/tcp": {} },
      StopSignal: "SIGWINCH",
    },
  });
  const other = buildImage({
    layers: [{ note: { content: "{}" } }],
    platform: { os: "unknown", architecture: "unknown" },
  });
  return {
    "debian-wordpress:6": buildIndex([wordpress, other]),
    "debian-mariadb:10": buildIndex([await mariadbImage(), other]),
  };
}

/** Runs WordPress's installation once its database answers. Returns `USER:PASSWORD` for its REST API. */
export function installWordPress(docker: TestDocker, project = "site"): Promise<string> {
  let output = "";
  return until(() => `WordPress is installed: ${output}`, async () => {
    const { stdout, stderr } = await docker.cli([
      "exec",
      "--user=www-data",
      `${project}-wordpress-1`,
      "php8.2",
      "-r",
      INSTALL,
    ]);
    output = (stdout + stderr).slice(-2_000);
    return /author:\w+$/.exec(stdout)?.[0];
  });
}

function accounts(name: string, id: number) {
  return {
    "etc/passwd": { content: `root:x:0:0::/root:/bin/sh\n${name}:x:${id}:${id}::/:/bin/false\n` },
    "etc/group": { content: `root:x:0:\n${name}:x:${id}:\n` },
  };
}
