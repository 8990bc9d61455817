import { defineConfig } from "vite";

// The string form of a target would rewrite the Host header. With the browser's own Host and
// Origin, the node applies its checks to the development server's address.
const node = { target: process.env.OTTLA_CONSOLE_URL ?? "http://127.0.0.1:9644" };

export default defineConfig(({ command }) => ({
  // The development server serves the pages themselves, and the bundle only their assets.
  base: command === "serve" ? "/console/" : "/console/assets/",
  server: { proxy: { "/api/v1/": node, "/console/oidc/": node, "/console/assets/": node } },
  build: {
    target: "es2022",
    modulePreload: false,
    cssCodeSplit: false,
    // The file names are fixed, because ../assets.rs embeds them.
    rolldownOptions: {
      output: { entryFileNames: "console.js", assetFileNames: "console[extname]" },
    },
  },
}));
