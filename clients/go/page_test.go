package ringway_test

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"unicode/utf8"
)

// blocks returns the blocks of code in a language that docs/go.md has.
func blocks(t *testing.T, language string) (code []string) {
	page := string(must(os.ReadFile(cmp.Or(os.Getenv("MANUAL"), "../..") + "/docs/go.md"))(t))
	block := regexp.MustCompile("(?s)```" + language + "\n(.*?)```")
	for _, it := range block.FindAllStringSubmatch(page, -1) {
		code = append(code, it[1])
	}
	return code
}

// The further examples of the page are compiled as the bodies of functions in the same program.
func TestAProgramOutsideTheCheckoutRunsTheFirstExampleThroughARestart(t *testing.T) {
	t.Parallel()
	server, folder, examples := serve(t, withData...), t.TempDir(), blocks(t, "go")
	first := strings.Replace(examples[0], "127.0.0.1:7311", server.Address, 1)
	check(t, os.WriteFile(filepath.Join(folder, "main.go"), []byte(first), 0o600))
	others := "package main\nimport (\"context\"; \"errors\"; \"log\"; \"time\"; \"ringway\")\n"
	for _, body := range examples[1:] {
		others += "func _(ctx context.Context, client *ringway.Client, jobs *ringway.Queue) " +
			"error {\n" + body + "return err\n}\n"
	}
	check(t, os.WriteFile(filepath.Join(folder, "others.go"), []byte(others), 0o600))
	steps := strings.ReplaceAll(blocks(t, "sh")[0], "../ringway", must(filepath.Abs("../.."))(t))
	install := exec.Command("sh", "-ec", steps+"go build -o program")
	install.Dir = folder
	if output, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	ctx, printed := patient(t), &lockedText{}
	program := exec.CommandContext(ctx, filepath.Join(folder, "program"))
	program.Stdout, program.Stderr = printed, printed
	check(t, program.Start())
	defer func() { t.Log(printed) }()
	hasPrinted := func(text string) func() bool {
		return func() bool { return strings.Contains(printed.String(), text) }
	}
	until(ctx, t, "it has done its job", hasPrinted(blocks(t, "text")[0]))
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		server.Stop(signal)
		check(t, server.Start())
		put(ctx, t, connect(t, server.Address).Queue("jobs"), signal.String())
		until(ctx, t, "it has done another job", hasPrinted("working on "+signal.String()))
	}
	jobs := connect(t, server.Address).Queue("jobs")
	until(ctx, t, "all jobs are settled", func() bool { return stats(ctx, t, jobs).Messages == 0 })
	check(t, program.Process.Signal(syscall.SIGTERM))
	check(t, program.Wait())
}

func TestLinesHaveAtMost100Columns(t *testing.T) {
	var files []string
	for _, folder := range []string{".", "internal/*", "../../bench/go", "../../tests/chaos/*/go"} {
		files = append(files, must(filepath.Glob(folder+"/*.go"))(t)...)
	}
	for _, file := range files {
		for number, line := range strings.Split(string(must(os.ReadFile(file))(t)), "\n") {
			if utf8.RuneCountInString(strings.ReplaceAll(line, "\t", "    ")) > 100 {
				t.Errorf("%s:%d is too wide", file, number+1)
			}
		}
	}
}
