// Generates the API types and the bundle. With --check it writes nothing, and fails if a checked-in file differs.
import { readFileSync, writeFileSync } from "node:fs";
import { join, relative } from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";
import openapiTypescript, { astToString } from "openapi-typescript";
import { bundleOptions, root } from "./bundle.js";

const MAX_COMPRESSED_BYTES = 150_000;

const read = (path) => readFileSync(join(root, path), "utf8");

function emit(path, text) {
  if (!process.argv.includes("--check")) {
    writeFileSync(join(root, path), text);
  } else if (read(path) !== text) {
    console.error(`server/ui/${path}: FAILED: it is stale; run \`npm run build\` in server/ui`);
    process.exitCode = 1;
  }
}

/** The licenses of the bundled libraries require that their text is distributed with them. */
function licenses() {
  const files = { oauth4webapi: "LICENSE.md", preact: "LICENSE", uplot: "LICENSE" };
  const names = Object.keys(JSON.parse(read("package.json")).dependencies);
  return `/*!\n${names.map((name) => `${name}\n\n${read(`node_modules/${name}/${files[name]}`).trim()}`).join("\n\n")}\n*/`;
}

const types = await openapiTypescript(JSON.parse(read("../api/openapi.json")), { defaultNonNullable: false });
emit("src/api/schema.d.ts", `// Generated from server/api/openapi.json by \`npm run build\`.\n${astToString(types)}`);

const { outputFiles } = await build({ ...bundleOptions, footer: { js: licenses() } });
for (const file of outputFiles) emit(relative(root, file.path), file.text);

const size = outputFiles.reduce((sum, file) => sum + gzipSync(file.contents).length, 0);
console.log(`the dashboard is ${size} bytes compressed`);
if (size > MAX_COMPRESSED_BYTES) {
  console.error(`server/ui/dist: FAILED: the limit is ${MAX_COMPRESSED_BYTES} bytes`);
  process.exitCode = 1;
}
