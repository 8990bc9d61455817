// Draws the `mermaid` code blocks. The library is large, so only pages with a diagram load it.
/* global mermaid, path_to_root */
(() => {
  // On a narrow screen, a diagram scrolls instead of shrinking further.
  const MIN_SCALE = 0.6;
  const blocks = document.querySelectorAll("code.language-mermaid");
  if (blocks.length === 0) return;

  const script = document.createElement("script");
  script.src = `${path_to_root}mermaid/mermaid.tiny.js`;
  script.onload = async () => {
    mermaid.initialize({ startOnLoad: false, theme: "neutral" });
    for (const [index, block] of blocks.entries()) {
      const diagram = document.createElement("div");
      diagram.className = "diagram";
      diagram.innerHTML = (await mermaid.render(`diagram-${index}`, block.textContent)).svg;
      const svg = diagram.firstElementChild;
      svg.style.minWidth = `${svg.viewBox.baseVal.width * MIN_SCALE}px`;
      block.parentElement.replaceWith(diagram);
    }
    // The diagrams have moved the headings below them.
    document.querySelector(":target")?.scrollIntoView();
  };
  document.head.append(script);
})();
