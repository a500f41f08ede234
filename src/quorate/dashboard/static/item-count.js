// Counts the items of a DynamoDB table. Its description has a count too, but that is hours old, and 0 for a new table.

import { dynamodb } from "./api.js";
import { number } from "./dom.js";

const COUNTED_MAX = 10000;
const REQUESTS_MAX = 20;

/** The number of items as text: exact for a small table, approximate for a large one, and "–" after an error. */
export async function itemCountOf(TableName) {
  try {
    const { ItemCount } = (await dynamodb("DescribeTable", { TableName })).Table;
    let [count, after] = [0, undefined];
    for (let requests = 0; requests < REQUESTS_MAX && Math.max(count, ItemCount) < COUNTED_MAX; requests += 1) {
      const Limit = COUNTED_MAX - count;
      const page = await dynamodb("Scan", { TableName, Select: "COUNT", Limit, ExclusiveStartKey: after });
      count += page.Count;
      after = page.LastEvaluatedKey;
      if (!after) return number(count);
    }
    return ItemCount > count ? `about ${number(ItemCount)}` : `at least ${number(count)}`;
  } catch {
    return "–";
  }
}
