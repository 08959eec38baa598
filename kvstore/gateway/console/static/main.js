// Starts the page: the login, the view that the address names, and the overview that all views depend on.

import { Poll, hasCredentials, refusals, request, setCredentials } from "./api.js";
import { dataOf, encode } from "./bytes.js";
import { clusterPanels } from "./cluster.js";
import { byId, h, render } from "./dom.js";
import { asksAboutDraft, closeEditor, resumeEditor, suspendEditor } from "./editor.js";
import { duration, time } from "./format.js";
import { groupList } from "./groups.js";
import { keyList, openKeyspace } from "./keys.js";
import { keyspaceList } from "./keyspaces.js";
import { faultChanges, networkPanel } from "./network.js";
import { openReplicas, replicaList, showKeyNetwork } from "./replicas.js";
import { VERDICTS, summary } from "./summary.js";
import { button, notice, sentence, state } from "./widgets.js";

const ANSWER_MS_MAX = 5_000;
/** An older overview is not shown as live. That happens after the tab was hidden, or the computer slept. */
const LIVE_MS_MAX = 10_000;
const THEME = "kvstore-theme";
/** The elements that are emptied when a login ends. */
const PRIVATE_PARTS = [
  ...["lost", "session", "summary", "network", "details", "keyspaces", "groups"],
  ...["keyspace-head", "tabs", "keys", "key-head", "copies", "key-network"],
];
const login = byId("login");
/** The last overview, and when it arrived. */
let last = null;

async function loadOverview() {
  try {
    return await request("page/overview", { timeout: ANSWER_MS_MAX });
  } catch (problem) {
    // A node that is not ready admits no user, but gives the reason to all.
    const answer =
      problem.code === "NotReady" &&
      (await fetch("readyz", { signal: AbortSignal.timeout(ANSWER_MS_MAX) }).catch(() => null));
    if (answer?.status === 503) problem.message = `this node is ${(await answer.text()).trim()}`;
    throw problem;
  }
}

const overviews = new Poll(loadOverview, (overview, problem) => {
  const isFirst = overview && !last;
  if (overview) last = { overview, at: Date.now() };
  document.body.classList.toggle("is-lost", Boolean(problem));
  render(byId("lost"), problem && lostNotice(problem));
  if (last) showOverview(last.overview, Boolean(problem));
  if (isFirst) {
    showView();
    resumeEditor(overview.user);
  }
});

function markIfOld() {
  if (last && Date.now() - last.at > LIVE_MS_MAX) showOverview(last.overview, true);
}
setInterval(markIfOld, 1_000);
document.addEventListener("visibilitychange", markIfOld);

function showOverview(overview, isOld = false) {
  const verdict = isOld ? VERDICTS.unknown : VERDICTS[overview.cluster?.health];
  document.title = `${verdict && verdict.tone !== "good" ? `${verdict.title} · ` : ""}${overview.name} · kvstore`;
  render(byId("announcement"), verdict && `Cluster: ${verdict.title}`);
  render(byId("cluster-name"), overview.name);
  render(
    byId("session"),
    h(
      "span",
      isOld
        ? state("bad", `no update for ${duration(Date.now() - last.at)}`)
        : state(verdict?.tone ?? "good", verdict && verdict.tone !== "good" ? verdict.title : "Live"),
    ),
    overview.user && h("span.muted.wide", overview.user),
    hasCredentials() && button("Log out", logOut, { class: "quiet" }),
  );
  render(byId("summary"), summary(overview, isOld));
  render(byId("details"), overview.cluster && clusterPanels(overview));
  render(byId("network"), networkPanel(overview));
  showKeyNetwork(overview);
}

faultChanges.addEventListener("change", ({ detail: faults }) => {
  if (!last) return;
  last.overview.faults = faults;
  showOverview(last.overview);
  overviews.start();
});

function lostNotice(problem) {
  const node = last?.overview.node ?? "the node";
  const others = Object.entries(last?.overview.pages ?? {}).filter(([name]) => name !== node);
  return notice(
    "bad",
    state("bad", problem.status ? sentence(problem.message) : `This page has lost its connection to ${node}.`),
    h("p", last && `What you see is from ${time(last.at)}. `, "The page keeps trying."),
    others.length > 0 &&
      h(
        "p.row",
        "Other nodes: ",
        others.map(([name, href]) => h("a", { href }, name)),
      ),
  );
}

function showOnly(id) {
  for (const view of ["login", "overview", "keyspace", "key"]) byId(view).hidden = view !== id;
  keyList.stop();
  replicaList.stop();
  keyspaceList.stop();
  groupList.stop();
  closeEditor();
}

/** Show the view of the address: #/, #/TAB/KEYSPACE, or #/replicas/KEYSPACE/KEY in hexadecimal digits. */
function showView() {
  const [, keyspace, key] = location.hash.match(/^#\/replicas\/([A-Za-z0-9][\w.-]*)\/((?:[0-9a-f]{2})+)$/) ?? [];
  if (key) {
    showOnly("key");
    return openReplicas(keyspace, key);
  }
  const [, tab, name] = location.hash.match(/^#\/(keys|conflicts|lost)\/([A-Za-z0-9][\w.-]*)$/) ?? [];
  showOnly(name ? "keyspace" : "overview");
  if (name) return openKeyspace(name, tab);
  keyspaceList.start();
  groupList.start();
}

addEventListener("hashchange", ({ oldURL }) => {
  if (!last) return;
  // The address has changed already. It returns to that of the draft, with the new one a step behind it.
  if (asksAboutDraft(() => history.back())) return history.pushState(null, "", oldURL);
  showView();
  if (!byId("tabs").contains(document.activeElement) || byId("keyspace").hidden) {
    scrollTo(0, 0);
    document.querySelector("main > :not([hidden]) h1")?.focus({ preventScroll: true });
  }
});

// ── login ──

refusals.addEventListener("unauthenticated", ({ detail: problem }) => {
  const reason = hasCredentials() && notice("bad", sentence(problem.message));
  overviews.stop();
  setCredentials(null);
  if (last) suspendEditor(last.overview.user);
  last = null;
  document.body.classList.remove("is-lost");
  for (const id of PRIVATE_PARTS) render(byId(id));
  showOnly("login");
  document.title = "Log in · kvstore";
  render(byId("announcement"), "Login required");
  render(byId("login-error"), reason);
  login.elements[login.elements.user.value ? "secret" : "user"].focus();
});

login.onsubmit = (event) => {
  event.preventDefault();
  const [user, secret] = [login.elements.user.value.trim(), login.elements.secret.value];
  if (!user && !/^[!-~]+$/.test(secret.trim()))
    return render(byId("login-error"), notice("bad", "That is no token. A password needs its user."));
  setCredentials(user ? `Basic ${dataOf(encode(`${user}:${secret}`)).b64}` : `Bearer ${secret.trim()}`, {
    keep: !user,
  });
  login.elements.secret.value = "";
  render(byId("login-error"));
  overviews.start();
};

function logOut() {
  setCredentials(null);
  location.reload();
}

// ── theme ──

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const isDark = () => (localStorage.getItem(THEME) ?? (prefersDark.matches ? "dark" : "light")) === "dark";

function applyTheme() {
  document.documentElement.dataset.theme = isDark() ? "dark" : "light";
  render(byId("theme"), isDark() ? "Light" : "Dark");
  byId("theme").ariaLabel = `${byId("theme").textContent} theme`;
}

byId("theme").onclick = () => {
  if (isDark() === prefersDark.matches) localStorage.setItem(THEME, isDark() ? "light" : "dark");
  else localStorage.removeItem(THEME);
  applyTheme();
};

byId("not-started").remove();
prefersDark.onchange = applyTheme;
applyTheme();
overviews.start();
