// Sends the statements on its input with Grafana's driver, and reads each cell as the type that the driver chooses.
// record.py runs it.
package main

import (
	"bufio"
	"database/sql"
	"fmt"
	"log"
	"os"
	"reflect"

	_ "github.com/go-sql-driver/mysql"
)

func main() {
	fmt.Println("go-sql-driver/mysql")
	database, err := sql.Open("mysql", os.Args[1])
	check("open", err)
	check("ping", database.Ping())
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		statement := lines.Text()
		rows, err := database.Query(statement)
		check(statement, err)
		columns, err := rows.ColumnTypes()
		check(statement, err)
		var cells []any
		for _, column := range columns {
			cells = append(cells, reflect.New(column.ScanType()).Interface())
		}
		for rows.Next() {
			check(statement, rows.Scan(cells...))
		}
		check(statement, rows.Err())
	}
}

func check(what string, err error) {
	if err != nil {
		log.Fatal(what, ": ", err)
	}
}
