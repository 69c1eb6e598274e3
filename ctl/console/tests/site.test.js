// Tests the manual's site in headless Chromium. It opens the files offline, as a reader of the release archive does.

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";
import { pathToFileURL } from "node:url";

import * as rig from "./rig.js";

const site = rig.setting("QUORATE_SITE");
const urlOf = (/** @type {string} */ file) => pathToFileURL(join(site, file)).href;
const filesIn = (/** @type {string} */ dir) => readdirSync(dir, { recursive: true, encoding: "utf8" });

/** @type {import("playwright-core").Browser} */
let browser;
/** @type {import("playwright-core").Page} */
let page;
/** @type {string[]} */
let errors = [];

/** Runs in the browser. Parsing every page takes a fraction of the time of visiting it. @param {{ url: string, html: string }[]} files */
function parsePages(files) {
  return files.map(({ url, html }) => {
    const parsed = new DOMParser().parseFromString(html, "text/html");
    const all = (/** @type {string} */ selector) => [...parsed.querySelectorAll(selector)];
    const target = (/** @type {Element} */ element) =>
      new URL(element.getAttribute("href") ?? element.getAttribute("src") ?? "", url).href;
    return {
      url,
      ids: all("main [id]").map((element) => element.id),
      // A link may lead to another site, but a script, style or image may not.
      targets: [...new Set(all("a[href]:not([href^='http']), link[href], [src]").map(target))],
      // A browser hides a placeholder such as <name> that is outside backticks.
      isRendered: !all("main *").some((one) => one instanceof HTMLUnknownElement || one.matches(".language-mermaid")),
    };
  });
}

before(async () => {
  browser = await rig.startBrowser();
  ({ page, errors } = await rig.open(browser, "about:blank", { offline: true }));
  page.on("request", (request) => request.url().startsWith("http") && errors.push(`requested ${request.url()}`));
});
afterEach(() => assert.deepEqual(errors.splice(0), []));
after(() => Promise.all([browser?.close(), rig.cleanUp()]));

test("every page of the manual is in the site", () => {
  const sources = filesIn(join(rig.setting("QUORATE_CHECKOUT"), "docs")).filter((file) => file.endsWith(".md"));
  const missing = sources.filter((file) => !existsSync(join(site, "docs", file.replace(/md$/, "html"))));
  assert.deepEqual(missing, [], `list ${missing} in docs/README.md`);
});

test("every page renders, and its links, anchors and resources are in the site", async () => {
  const urls = filesIn(site).map(urlOf);
  const files = urls
    .filter((url) => url.endsWith(".html"))
    .map((url) => ({ url, html: readFileSync(new URL(url), "utf8") }));
  const pages = await page.evaluate(parsePages, files);
  assert.ok(pages.flatMap(({ targets }) => targets).length > 1000);
  const valid = new Set([...urls, ...pages.flatMap(({ url, ids }) => ids.map((id) => new URL(`#${id}`, url).href))]);
  const problems = pages.flatMap(({ url, targets, isRendered }) => [
    ...targets.filter((target) => !valid.has(target)).map((target) => `${url} refers to ${target}`),
    ...(isRendered ? [] : [`${url} has an unknown HTML tag or a Mermaid diagram`]),
  ]);
  assert.deepEqual(problems, []);
});

test("the table of contents leads to a page, and its link to an example", async () => {
  await page.goto(urlOf("index.html"));
  const contents = page.getByRole("navigation", { name: "Table of contents" });
  await contents.getByRole("link", { name: "Production checklist" }).click();
  await page.waitForURL(urlOf("docs/operate/production.html"));
  await page.locator("main a[href*='examples/production.yaml']").first().click();
  await page.waitForURL(urlOf("files/examples/production.yaml.html"));
  const example = readFileSync(join(rig.setting("QUORATE_CHECKOUT"), "examples/production.yaml"), "utf8");
  assert.equal(await page.locator("main pre code").textContent(), example);
});

test("a search leads to a section", async () => {
  await page.goto(urlOf("docs/tutorial.html"));
  await page.locator("#mdbook-search-toggle").click();
  await page.getByRole("searchbox").fill("uninstall");
  await page.keyboard.press("End");
  await page.locator("#mdbook-searchresults a").first().click();
  await page.waitForURL(/docs\/operate\/install\.html.*#uninstall$/);
});

test("the browser can draw every figure", async () => {
  const figures = filesIn(join(site, "docs")).filter((file) => /\.(svg|png)$/.test(file));
  assert.notDeepEqual(figures, []);
  await page.goto(urlOf("docs/README.html"));
  for (const file of figures) {
    await assert.doesNotReject(
      page.evaluate((src) => Object.assign(new Image(), { src }).decode(), file),
      file,
    );
  }
});
