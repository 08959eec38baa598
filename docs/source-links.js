// The pages link to source files for readers of the repository. The built site does not contain these files, so it
// shows the path of each one in place of the link.
for (const link of document.querySelectorAll("article a[href^='../']")) {
  const path = link.getAttribute("href").replace(/^(\.\.\/)+/, "");
  if (/^(kvstore|tests)\//.test(path)) {
    const location = document.createElement("small");
    location.textContent = ` (${path})`;
    link.replaceWith(...link.childNodes, location);
  }
}
