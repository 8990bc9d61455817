// Types searches into a built site, and prints the addresses of each one's results as JSON.
//
//   node search.js SITE SEARCH…
//
// The site's own scripts run on its own index. Only the page around them is a stand-in.
const fs = require("node:fs");
const path = require("node:path");
const vm = require("node:vm");

const [site, ...searches] = process.argv.slice(2);
const ignore = () => {};

class Element {
  value = "";
  children = [];
  listeners = {};
  classList = { add: ignore, remove: ignore, contains: (name) => name === "hidden" };
  focus = ignore;
  select = ignore;
  setAttribute = ignore;

  // The searcher parses addresses with an anchor element, but needs no part of them to search.
  protocol = "";
  search = "";
  pathname = "";
  hash = "";

  get firstChild() {
    return this.children[0];
  }
  appendChild(child) {
    this.children.push(child);
  }
  removeChild(child) {
    this.children.splice(this.children.indexOf(child), 1);
  }
  addEventListener(event, listener) {
    this.listeners[event] = listener;
  }
}

const elements = new Map();
function element(name) {
  if (!elements.has(name)) elements.set(name, new Element());
  return elements.get(name);
}

const window = vm.createContext({
  path_to_root: "",
  location: { href: "" },
  history: { pushState: ignore, replaceState: ignore },
  scrollTo: ignore,
  Mark: class {
    unmark = ignore;
  },
  document: {
    // The searcher loads the index only if the page does not have it yet.
    getElementById: (id) => (id === "mdbook-search-index" ? null : element(id)),
    createElement: () => new Element(),
    addEventListener: ignore,
    head: {
      append(script) {
        run(script.src);
        script.onload();
      },
    },
  },
});
window.window = window;

function run(file) {
  vm.runInContext(fs.readFileSync(path.join(site, file), "utf8"), window, file);
}

// mdBook puts a hash in the name of each script.
for (const name of ["elasticlunr-", "searcher-"]) {
  run(fs.readdirSync(site).find((file) => file.startsWith(name)));
}
element("mdbook-search-toggle").listeners.click();

const results = searches.map((search) => {
  const bar = element("mdbook-searchbar");
  bar.value = search;
  bar.listeners.keyup();
  return element("mdbook-searchresults").children.map((item) => item.innerHTML.match(/href="([^?]+)/)[1]);
});
console.log(JSON.stringify(results));
