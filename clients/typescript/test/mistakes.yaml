version: 1
apps:
  - appID: careless
    appDirPath: .
    command: [node, ../build/test/mistakes.mjs]
