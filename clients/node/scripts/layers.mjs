// Checks that each directory of src/ imports only from lower layers, and that no imports form a
// cycle. Type imports count too.
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join, sep } from "node:path";

/**
 * From the lowest layer to the highest. Directories in one layer are independent. "." is the top
 * level of src/.
 */
const LAYERS = [
  ["generated"],
  ["common"],
  ["transport"],
  ["queries"],
  ["producer"],
  ["attempts"],
  ["durable"],
  ["jobs"],
  ["graphs", "queues", "worker"],
  ["."],
  ["bullmq"],
  ["copy", "groupmq"],
];
const RELATIVE_IMPORT = /\b(?:from|import|require)\s*\(?\s*"(\.[^"]*)"/g;

const directoryOf = (path) => dirname(path).split(sep)[0];
const layerOf = (directory) => LAYERS.findIndex((layer) => layer.includes(directory));

function reject(message) {
  console.error(message);
  process.exitCode = 1;
}

/** The files that each file imports, without their extensions. */
const imports = new Map();

for (const path of readdirSync("src", { recursive: true })) {
  const directory = directoryOf(path);
  if (!path.endsWith(".ts") || directory === "generated") continue;
  if (layerOf(directory) < 0)
    reject(`src/${path}: add its directory to the layers in scripts/layers.mjs`);
  const targets = [];
  imports.set(path.slice(0, -".ts".length), targets);
  for (const [, specifier] of readFileSync(join("src", path), "utf8").matchAll(RELATIVE_IMPORT)) {
    const imported = join(dirname(path), specifier);
    // A specifier such as "../bullmq" names a directory's index.
    const target = layerOf(imported) < 0 ? directoryOf(imported) : imported;
    targets.push(target === imported ? join(imported, "index") : imported);
    if (target !== directory && layerOf(target) >= layerOf(directory)) {
      reject(`src/${path}: must not import ${specifier}, which is not in a lower layer`);
    }
  }
}

const visited = new Set();

function findCycles(file, importers) {
  if (importers.includes(file)) {
    reject(
      `src/${file}.ts: imports form a cycle: ${[...importers.slice(importers.indexOf(file)), file].join(" -> ")}`,
    );
  } else if (!visited.has(file)) {
    visited.add(file);
    for (const imported of imports.get(file) ?? []) findCycles(imported, [...importers, file]);
  }
}

for (const file of imports.keys()) findCycles(file, []);
