// Adds each input line's article to the cart at its URL with the recipe's `update`, and then prints the article.
package main

import (
	"fmt"
	"log"
)

func main() {
	var url, article string
	for {
		if _, err := fmt.Scanln(&url, &article); err != nil {
			return
		}
		if err := update(url, func(cart []string) []string { return append(cart, article) }); err != nil {
			log.Fatal(err)
		}
		fmt.Println(article)
	}
}
