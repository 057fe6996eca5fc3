// Serves the sources in front of a running broker: npm run dev [-- MANAGEMENT_URL [PORT]]
import { startProxy } from "./proxy.js";

const [target = "http://127.0.0.1:8080", port = "5173"] = process.argv.slice(2);
const { url } = await startProxy({ target, port: Number(port), fromSources: true });
console.log(`${url} shows ${target}; reload the page to see a change`);
