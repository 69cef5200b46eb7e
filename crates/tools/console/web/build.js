// Writes dist/, which is committed so that cargo needs no Node. With --check, fails if dist/ is outdated.
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";

const { outputFiles } = await build({
  entryPoints: ["src/app.tsx", "src/app.css", "src/index.html", "src/icon.svg"],
  loader: { ".html": "copy", ".svg": "copy" },
  outdir: "dist",
  bundle: true,
  minify: true,
  format: "esm",
  write: false,
});

/** @type {Record<string, {version: string, dev?: boolean}>} */
const packages = JSON.parse(readFileSync("package-lock.json", "utf8")).packages;
const notices = Object.entries(packages)
  .filter(([dir, { dev }]) => dir && !dev)
  .map(
    ([dir, { version }]) =>
      `${dir.split("node_modules/").at(-1)} ${version}\n\n${readFileSync(`${dir}/LICENSE`, "utf8").trim()}\n`,
  );

for (const { path, text } of [...outputFiles, { path: "dist/NOTICE", text: notices.join("\n") }]) {
  if (!process.argv.includes("--check")) {
    mkdirSync("dist", { recursive: true });
    writeFileSync(path, text);
  } else if (!existsSync(path) || readFileSync(path, "utf8") !== text) {
    console.error(
      `dist/${basename(path)} does not match its source: run "npm run build", and commit the result`,
    );
    process.exitCode = 1;
  }
}
