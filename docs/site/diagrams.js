// Renders the `mermaid` code blocks. Mermaid is large, so only pages with a diagram load it.
(() => {
  const blocks = document.querySelectorAll("code.language-mermaid");
  if (blocks.length === 0) {
    return;
  }

  const script = document.createElement("script");
  script.src = `${path_to_root}mermaid.min.js`;
  script.onload = () => {
    for (const block of blocks) {
      const diagram = block.parentElement;
      diagram.className = "mermaid";
      diagram.textContent = block.textContent;
    }
    mermaid.initialize({ startOnLoad: false });
    mermaid.run();
  };
  document.head.append(script);
})();
