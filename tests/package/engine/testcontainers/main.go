// See ../testcontainers.sh.
package main

import (
	"context"
	"log"
	"os"
	"os/exec"

	"github.com/testcontainers/testcontainers-go/modules/kafka"
)

func run(ctx context.Context) error {
	container, err := kafka.Run(ctx, "ottla:latest")
	if err != nil {
		return err
	}
	defer container.Terminate(ctx)
	brokers, err := container.Brokers(ctx)
	if err != nil {
		return err
	}
	command := exec.Command(os.Args[1], append(os.Args[2:], brokers[0])...)
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	return command.Run()
}

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}
