// Follows the recipe's `update`. Adds each input line's article to the cart at its URL, and then prints the article.
void main() throws Exception {
  for (String line; (line = IO.readln()) != null; ) {
    var words = line.split(" ");
    update(words[0], cart -> cart.add(words[1]));
    IO.println(words[1]);
  }
}
