// Package shop has workflows for the static check. A line that must be reported ends with "want:" and a
// part of the message. No other line may be reported. Nothing here is ever run.
package shop

import (
	"context"
	secret "crypto/rand"
	"database/sql"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"sync/atomic"
	"time"

	"example.com/shop/billing"
	"github.com/google/uuid"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

type none = workflow.None

var (
	echo    = workflow.NewStep("echo", func(_ context.Context, value any) (any, error) { return value, nil })
	proceed = workflow.NewSignal[none]("proceed")

	client  *outrigger.Client
	db      *sql.DB
	orders  int
	counter atomic.Int64
	visits  map[string]int
	cache   billing.Cache
	dice    = rand.New(rand.NewPCG(1, 2))
)

func clock(ctx *workflow.Context) {
	ctx.SetStatus(time.Now())            // want: time.Now reads the clock: use ctx.Now
	ctx.SetStatus(time.Since(ctx.Now())) // want: time.Since reads the clock
}

func timeZone(ctx *workflow.Context) {
	ctx.SetStatus(ctx.Now().Local().Day())  // want: time.Time.Local depends on the worker's time zone
	ctx.SetStatus(ctx.Now().In(time.Local)) // want: time.Local depends on the worker's time zone
	ctx.SetStatus(ctx.Now().In(time.UTC))
	log.Print(ctx.Now().Local())
}

func timers(*workflow.Context) {
	time.Sleep(time.Millisecond)                         // want: time.Sleep waits in real time: use ctx.Sleep
	time.NewTimer(time.Hour)                             // want: time.NewTimer waits in real time
	context.WithTimeout(context.Background(), time.Hour) // want: context.WithTimeout waits in real time
}

func random(*workflow.Context) {
	rand.IntN(6)            // want: rand.IntN makes a random value: use ctx.Random
	rand.N[int](6)          // want: rand.N makes a random value
	secret.Read(nil)        // want: rand.Read makes a random value
	_ = secret.Reader       // want: rand.Reader makes a random value
	log.Print(rand.Int64()) // want: rand.Int64 makes a random value
	uuid.NewString()        // want: uuid.NewString makes a new id: use ctx.UUID
}

func environment(*workflow.Context) {
	os.Getenv("REGION")    // want: os.Getenv depends on the worker's environment
	os.LookupEnv("REGION") // want: os.LookupEnv depends on the worker's environment
	os.Hostname()          // want: os.Hostname depends on the worker's environment
	_ = os.Args[0]         // want: os.Args depends on the worker's environment
}

func files(_ *workflow.Context, file *os.File) {
	os.ReadFile("prices.json") // want: os.ReadFile uses files: move that into a step
	file.WriteString("sold")   // want: os.File.WriteString uses files
}

func network(_ *workflow.Context, connection net.Conn) {
	http.DefaultClient.Do(nil)                                   // want: http.Client.Do uses the network: move that into a step
	net.Dial("tcp", "localhost:25")                              // want: net.Dial uses the network
	connection.Write(nil)                                        // want: net.Conn.Write uses the network
	db.Exec("DELETE FROM carts")                                 // want: sql.DB.Exec uses a database
	client.Publish(context.Background(), "sold", 1)              // want: outrigger.Client.Publish sends a request
	outrigger.Get[int](context.Background(), client.State(), "") // want: outrigger.Get sends a request
	exec.Command("lp").
		Run() // want: exec.Cmd.Run runs a program
	log.Fatal("sold out") // want: log.Fatal ends the worker
}

func concurrency(_ *workflow.Context, results chan int) {
	go func() { // want: the go statement starts a goroutine: use workflow.Go
		results <- 1
	}()
	results <- 1        // want: sending to a channel
	<-results           // want: receiving from a channel
	for range results { // want: receiving from a channel
	}
	select { // want: the select statement
	case results <- 1:
	case <-results:
		<-results // want: receiving from a channel
	}
}

func globals(*workflow.Context) {
	orders++              // want: the write to orders changes what all instances share
	visits["ada"] = 1     // want: the write to visits["ada"]
	delete(visits, "ada") // want: the write to visits
	counter.Add(1)        // want: the write to counter
	billing.Invoices += 1 // want: the write to billing.Invoices
	cache.Remember("ada") // want: the write to cache
	dice.Int()            // want: the write to dice
}

func dropped(ctx *workflow.Context) error {
	echo.Run(ctx, 1)              // want: echo.Run returns an error that is dropped
	value, _ := echo.Run(ctx, 2)  // want: echo.Run returns an error that is dropped
	_ = ctx.Sleep(time.Hour)      // want: ctx.Sleep returns an error that is dropped
	echo.Start(ctx, value)        // want: echo.Start returns a future that is dropped
	ctx.After(time.Hour)          // want: ctx.After returns a future that is dropped
	echo.Start(ctx, 3).Get(ctx)   // want: Get returns an error that is dropped
	ctx.ContinueAsNew(none{})     // want: ctx.ContinueAsNew returns an error that is dropped
	defer dropped(ctx)            // want: dropped returns an error that is dropped
	_, err := echo.Run(ctx, 4)    // want: echo.Run returns an error that is overwritten
	_, err = proceed.Receive(ctx) // want: proceed.Receive returns an error that is overwritten
	if _, err = echo.Run(ctx, 5); err != nil {
		return err
	}
	return nil
}
