// Replaces the script of mdbook-mermaid, which fails on the theme menu of mdBook 0.5.
mermaid.initialize({ startOnLoad: true, theme: "default" });
