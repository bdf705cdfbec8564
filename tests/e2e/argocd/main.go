// This program runs Argo CD's application controller or repo server.
// Leaving out the other Argo CD components shortens the build.
package main

import (
	"log"
	"os"

	controller "github.com/argoproj/argo-cd/v3/cmd/argocd-application-controller/commands"
	reposerver "github.com/argoproj/argo-cd/v3/cmd/argocd-repo-server/commands"
)

func main() {
	var err error
	switch component := os.Getenv("COMPONENT"); component {
	case "controller":
		err = controller.NewCommand().Execute()
	case "repo-server":
		err = reposerver.NewCommand().Execute()
	default:
		log.Fatalf("COMPONENT must be controller or repo-server, got %q", component)
	}
	if err != nil {
		log.Fatal(err)
	}
}
