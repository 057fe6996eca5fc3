// A reverse proxy in front of a broker's management port, for development and for the browser tests.
import { once } from "node:events";
import { createServer, request } from "node:http";
import { basename, extname } from "node:path";
import { build } from "esbuild";
import { bundleOptions } from "./bundle.js";

const TYPES = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };

/** Builds the page's file at `path` from the sources. Returns nothing for any other path. */
async function buildFile(path) {
  const name = path === "/" ? "index.html" : path.slice(1);
  if (name.includes("/") || !(extname(name) in TYPES)) return undefined;
  const { outputFiles } = await build({ ...bundleOptions, minify: false });
  return outputFiles.find((file) => basename(file.path) === name);
}

/**
 * Listens on localhost and forwards everything under `prefix` to `target`, with `headers` added.
 * With `fromSources`, the page is rebuilt for each request and replaces the one in the broker.
 */
export async function startProxy({ target, port = 0, prefix = "", headers = {}, fromSources = false }) {
  async function handle(incoming, response) {
    if (!incoming.url.startsWith(`${prefix}/`)) return response.writeHead(404).end();
    const path = incoming.url.slice(prefix.length);
    const file = fromSources ? await buildFile(path.split("?")[0]) : undefined;
    const options = { path, method: incoming.method, headers: { ...incoming.headers, ...headers } };
    const outgoing = request(target, options, (upstream) => {
      if (!file) return upstream.pipe(response.writeHead(upstream.statusCode, upstream.headers));
      // Keep the broker's content security policy, so that a violation shows up during development.
      const policy = upstream.resume().headers["content-security-policy"] ?? "default-src 'self'";
      const type = `${TYPES[extname(file.path)]}; charset=utf-8`;
      response.writeHead(200, { "content-type": type, "content-security-policy": policy }).end(file.contents);
    });
    outgoing.on("error", () => (response.headersSent ? response.destroy() : response.writeHead(502).end()));
    incoming.pipe(outgoing);
  }
  const server = createServer((incoming, response) => {
    handle(incoming, response).catch((error) => response.writeHead(500).end(error.message));
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  return {
    url: `http://127.0.0.1:${server.address().port}${prefix}/`,
    stop() {
      server.close();
      server.closeAllConnections();
    },
  };
}
