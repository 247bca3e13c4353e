Register-ArgumentCompleter -Native -CommandName @NAME@ -ScriptBlock {
    param($wordToComplete, $commandAst, $cursorPosition)
    # The commands and flags that may follow each command.
    $following = @{
@WORDS@
    }
    # The kind of value for "COMMAND|FLAG", or of the arguments for "COMMAND|".
    $values = @{
@VALUES@
    }
    $path = ''
    $kind = $null
    foreach ($element in ($commandAst.CommandElements | Select-Object -Skip 1)) {
        if ($element.Extent.EndOffset -ge $cursorPosition) { break }
        $word = $element.ToString()
        $next = ($path + ' ' + $word).Trim()
        if ($kind) {
            $kind = $null
        } elseif ($word.StartsWith('-')) {
            $kind = $values["$path|$word"]
            if (-not $kind) { $kind = $values["|$word"] }
        } elseif ($following.ContainsKey($next)) {
            $path = $next
        }
    }
    # PowerShell completes paths when nothing is returned.
    $found = @()
    if (-not $kind) {
        $isFlag = $wordToComplete.StartsWith('-')
        $found = $following[$path].Split(' ') | Where-Object { $_.StartsWith('-') -eq $isFlag }
    } elseif ($kind.StartsWith('words ')) {
        $found = $kind.Split(' ') | Select-Object -Skip 1
    }
    $found | Where-Object { $_ -like "$wordToComplete*" } | ForEach-Object {
        [System.Management.Automation.CompletionResult]::new($_, $_, 'ParameterValue', $_)
    }
}
