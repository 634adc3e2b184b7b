// Draws the `mermaid` blocks of a page. The library is large, so only pages with a diagram load it.
(() => {
  const blocks = document.querySelectorAll("code.language-mermaid");
  if (blocks.length === 0) return;

  const library = document.createElement("script");
  library.src = `${path_to_root}mermaid.js`;
  library.onload = () => {
    for (const block of blocks) {
      const diagram = document.createElement("div");
      diagram.className = "mermaid";
      diagram.textContent = block.textContent;
      block.parentElement.replaceWith(diagram);
    }
    mermaid.initialize({ startOnLoad: false, theme: "neutral" });
    mermaid.run();
  };
  document.head.append(library);
})();
