// Follows the recipe's `update`. Adds each input line's article to the cart at its URL, and then prints the article.
import { createInterface } from "node:readline";

for await (const line of createInterface({ input: process.stdin })) {
  const [url, article] = line.split(" ");
  await update(url, (cart) => cart.add(article));
  console.log(article);
}
