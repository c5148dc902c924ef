// Opens the page at /ui of a cluster that has lost a node. Arguments: where Chromium is, the URL, a directory for screenshots, the
// address of the lost node, and the address of a node with a job. Prints `fine` or what is wrong.
const assert = require("assert");
const { chromium } = require("playwright-core");
const [executablePath, url, directory, lost, busy] = process.argv.slice(2);

async function check(browser, name, width, height) {
  const page = await browser.newPage({ viewport: { width, height } });
  const errors = [];
  page.on("pageerror", error => errors.push(error));
  page.on("console", message => message.type() === "error" && errors.push(message.text()));
  // The page gets a single reply of the node, one with the result of a check. So it cannot collect a history of its own.
  let release;
  const released = new Promise(resolve => release = resolve);
  let requests = 0;
  await page.route("**/v1/overview", async route => {
    if (requests++) return released.then(() => route.abort());
    let json;
    do json = await (await route.fetch()).json(); while (!json.health);
    await route.fulfill({ json });
  });
  await page.goto(url);
  await page.locator("#requests polyline").first().waitFor({ state: "attached" });
  const points = await page.locator("#requests polyline").first().evaluate(line => line.points.length);
  assert(points >= 2, `${name}: the chart has ${points} points`);
  assert(await page.locator("#latency polyline").count(), `${name}: the latency chart is empty`);

  const lines = (await page.locator("body").innerText()).split("\n").filter(Boolean);
  assert.match(lines[0], /^The cluster is NOT healthy: 3 members/);
  assert(lines[1].startsWith("problem"), lines[1]);
  const finding = await page.locator("#findings li", { hasText: `${lost}: the node is down` }).boundingBox();
  assert(finding.y + finding.height < height, `${name}: the finding is not on the first screen`);
  const colors = await page.locator("header, header *").evaluateAll(elements =>
    elements.map(element => getComputedStyle(element)).flatMap(style => [style.color, style.backgroundColor]));
  const channels = color => color.match(/\d+/g).map(Number);
  assert.deepEqual(colors.map(channels).filter(([red, green, blue]) => green > red + 20 && green > blue + 20), [], "green in the header");
  const [red, green] = channels(await page.locator("#verdict").evaluate(verdict => getComputedStyle(verdict).backgroundColor));
  assert(red > 3 * green, `${name}: the verdict is not red`);

  const rows = await page.locator("#nodes tbody tr").evaluateAll(rows => rows.map(row => [...row.cells].map(cell => cell.textContent)));
  assert.deepEqual(rows[0].slice(0, 3), [lost, "down", "–"]);
  assert.deepEqual(rows.slice(1).map(row => row[2]), ["25", "25"], "the keys of each node");
  assert((await page.locator("#peers tbody tr").first().innerText()).startsWith(lost));
  assert((await page.locator("#jobs").innerText()).includes(`repair on ${busy}`));
  assert(await page.locator("#jobs progress").isVisible());
  assert((await page.locator("#events").innerText()).includes(`the peer at ${lost} is unreachable`));
  assert((await page.locator("#events").textContent()).includes("<img/src=x>"));
  assert.equal(await page.locator("img").count(), 0, "a log line has become HTML");

  // Only tables may scroll sideways.
  const wider = await page.locator("html, #health, #figures, #events, section").evaluateAll(elements =>
    elements.filter(element => element.scrollWidth > element.clientWidth).map(element => element.outerHTML.slice(0, 60)));
  assert.deepEqual(wider, [], `${name}: overflow`);
  assert.deepEqual(errors, []);
  await page.screenshot({ path: `${directory}/outage-${name}.png`, fullPage: true });

  release();
  await page.locator("#verdict", { hasText: "The node does not answer" }).waitFor();
}

async function main() {
  const args = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  const browser = await chromium.launch({ executablePath, args });
  await Promise.all([check(browser, "desk", 1280, 900), check(browser, "phone", 360, 740)]);
  await browser.close();
}

main().then(() => console.log("fine"), error => { console.log(error.stack); process.exit(1); });
